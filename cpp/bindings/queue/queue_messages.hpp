#pragma once

#include <string>

#include "base/python_api.hpp"
#include "peercore/queue/queue.hpp"
#include "peercore/storage/queue_engine.hpp"

namespace peercore::bindings {

/// How one queue's messages become Python objects: the classes to make, and the choices of contract part E. Kept alive
/// by the Python object that owns it (peercore._core.MessageFactory), which is the context of the conversions.
struct MessageFactory {
  Ref message_type;  ///< QueuedMessage
  Ref stats_type;    ///< QueueStats
  Ref pending;       ///< MessageStatus members
  Ref delivered;
  Ref failed;
  Ref status_type;  ///< MessageStatus, for any other text
  Ref scan;         ///< json.JSONDecoder().scan_once
  bool text_timestamps = false;
};

[[nodiscard]] MessageFactory& factory_of(PyObject* object);

// What answers become; each is a Convert (completion.hpp) that takes the kind of answer in its name. The context of
// those that make messages is a MessageFactory.
[[nodiscard]] PyObject* none_from(storage::Answer& answer, PyObject* context);
[[nodiscard]] PyObject* context_from(storage::Answer& answer, PyObject* context);  ///< the context itself
[[nodiscard]] PyObject* bool_from(storage::Answer& answer, PyObject* context);
[[nodiscard]] PyObject* integer_from(storage::Answer& answer, PyObject* context);
[[nodiscard]] PyObject* retried_from(storage::Answer& answer, PyObject* context);  ///< v1.2's bool of mark_failed
[[nodiscard]] PyObject* failure_from(storage::Answer& answer, PyObject* context);  ///< "retry", "dead" or "lost"
[[nodiscard]] PyObject* pair_from(storage::Answer& answer, PyObject* context);
[[nodiscard]] PyObject* strings_from(storage::Answer& answer, PyObject* context);
[[nodiscard]] PyObject* integers_from(storage::Answer& answer, PyObject* context);
[[nodiscard]] PyObject* counts_from(storage::Answer& answer, PyObject* context);
[[nodiscard]] PyObject* records_from(storage::Answer& answer, PyObject* context);  ///< context: tuple of column names
[[nodiscard]] PyObject* attempts_from(storage::Answer& answer, PyObject* context);
[[nodiscard]] PyObject* messages_from(storage::Answer& answer, PyObject* context);
[[nodiscard]] PyObject* message_from(storage::Answer& answer, PyObject* context);  ///< or None
[[nodiscard]] PyObject* claim_from(storage::Answer& answer, PyObject* context);  ///< (messages, cursor, next_due, ids)
[[nodiscard]] PyObject* stats_from(storage::Answer& answer, PyObject* context);

/// A str as UTF-8; false with a Python error set (surrogates).
[[nodiscard]] bool to_utf8(PyObject* text, std::string& out);
/// Reverse of `records_from`'s values. TypeError for what SQLite cannot hold.
[[nodiscard]] bool to_raw(PyObject* value, queue::RawValue& out);

/// See queue::make_message_id. Throws with a Python error set when the system gives no random bytes.
[[nodiscard]] std::string new_message_id();

}  // namespace peercore::bindings
