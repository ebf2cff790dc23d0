#pragma once

#include <optional>

#include "base/key.hpp"
#include "base/method_cache.hpp"
#include "peercore/base/prefetch.hpp"
#include "peercore/crypto/siphash.hpp"
#include "peercore/routing/peer_scores.hpp"
#include "peercore/routing/sent_messages.hpp"

namespace peercore::bindings {

/// The id of a message as the table of sent ones has it: the str itself, of which the table holds a reference, or the
/// number that a KeyRing gives any other hashable object.
struct MessageId {
  std::uintptr_t bits;  ///< address of the str, or twice the number and one

  [[nodiscard]] bool is_text() const noexcept { return (bits & 1U) == 0; }
  // NOLINTNEXTLINE(performance-no-int-to-ptr): it was one
  [[nodiscard]] PyObject* text() const noexcept { return reinterpret_cast<PyObject*>(bits); }
  /// What equal ids have in common: the characters as they lie in the str, or the number.
  [[nodiscard]] std::string_view bytes() const noexcept;
  void prefetch() const noexcept {
    if (is_text()) {
      peercore::prefetch(text());
    }
  }
  [[nodiscard]] bool operator==(const MessageId& other) const noexcept;
};

/// What a router knows beside Python objects.
struct RouterState {
  explicit RouterState(const crypto::HashKey& key);
  RouterState(const RouterState&) = delete;
  RouterState& operator=(const RouterState&) = delete;
  ~RouterState();

  [[nodiscard]] std::uint32_t hash(std::string_view id) const noexcept {
    return static_cast<std::uint32_t>(crypto::siphash13(hash_key, id));
  }

  KeyRing others;                 ///< ids that are no text
  MethodCache send_message;       ///< of the peer service
  MethodCache broadcast_message;  ///< the same
  crypto::HashKey hash_key;
  routing::SentMessages<MessageId> sent;
  routing::PeerScores scores;
};

/// peercore._core.MessageRouter: base of v1.2's class.
struct MessageRouterObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* weak_references;
  PyObject* peer_service;  ///< None until there is one
  PyObject* agents;        ///< dict: id -> handler
  PyObject* routes;        ///< dict: destination -> route
  RouterState* state;
  bool shortcut;      ///< whether a message may go the native way: no option asks for another
  bool raise_errors;  ///< whether exceptions of the peer service are raised to the caller
};

[[nodiscard]] inline MessageRouterObject* as_router(PyObject* object) noexcept {
  return reinterpret_cast<MessageRouterObject*>(object);
}
[[nodiscard]] PyTypeObject* message_router_type() noexcept;

/// Starts loading what `begin_message` will look at first, and gives the hash for it. Nothing for an id that is
/// not a plain text.
[[nodiscard]] std::optional<std::uint32_t> expect_message(const RouterState& state, PyObject* id) noexcept;
enum class Begun : std::uint8_t { yes, duplicate, failed };
/// Takes note of a message. Failed: a Python error is set, because its id cannot be hashed.
[[nodiscard]] Begun begin_message(RouterState& state, PyObject* id, std::optional<std::uint32_t> hash, Seconds now);
/// Keeps an error that is set.
void end_message(RouterState& state, PyObject* id, bool arrived);
/// The Python object of an id. New reference.
[[nodiscard]] PyObject* id_object(const RouterState& state, const MessageId& id);

/// False for a peer id that is no text: such have no score.
[[nodiscard]] bool peer_key(RouterState& state, PyObject* peer, KeyView& key);
/// Notes how a send to `peer` went. `suspended_at`: monotonic seconds, or 0 if it never waited.
void note_send(RouterState& state, PyObject* peer, bool arrived, double suspended_at);
/// The same, unless it says nothing new: a peer got a message at once, and none has a history.
inline void note_outcome(RouterState& state, PyObject* peer, bool arrived, double suspended_at) {
  if (!arrived || suspended_at != 0.0 || !state.scores.empty()) [[unlikely]] {
    note_send(state, peer, arrived, suspended_at);
  }
}
/// A new id for a message that has none. New reference.
[[nodiscard]] PyObject* new_routed_id();

/// What a method has given that may be plain or async: one of the two. Both null: a Python error is set.
struct Sent {
  Ref answer;
  Ref awaited;  ///< iterator that has to be stepped to its end, as by `await`, to have the answer
};
/// `returned`: what was returned, or null with a Python error set.
[[nodiscard]] Sent sent_of(Ref returned);

/// The handler of an agent of this process; null, with no error set, when `target` is none.
[[nodiscard]] Ref agent_of(const MessageRouterObject& router, PyObject* target);
/// Calls it with a message.
[[nodiscard]] Sent ask_agent(const Ref& handler, PyObject* message);
/// Whether `target` is a peer by its name, who is neither an agent of this process nor behind another peer.
[[nodiscard]] bool is_plain_target(const MessageRouterObject& router, PyObject* target);
/// Whether the peer service has a `broadcast_message`.
[[nodiscard]] bool can_broadcast(const MessageRouterObject& router);
/// Gives a message to the peer service, for one peer or, without `target`, for all.
[[nodiscard]] Sent hand_over(const MessageRouterObject& router, PyObject* message, PyObject* target);
/// The coroutine of `hand_over` to one peer, where it is known that making it has no effect. Otherwise nothing, with no
/// error set.
[[nodiscard]] Ref prepare_send(const MessageRouterObject& router, PyObject* message, PyObject* target);
/// For `NativeOperation::suspended`: notes the time in the RoutingResult that was kept. The peer's time is counted from
/// then on, since a peer service that answers at once has not asked the peer.
void note_suspended(PyObject* const* arguments);
/// The exception that is set, as a reason: "TypeError: wrong". Clears it.
[[nodiscard]] Ref text_of_exception();

void add_router_operations();
void add_send_operations();
extern PyMethodDef router_functions[];

}  // namespace peercore::bindings
