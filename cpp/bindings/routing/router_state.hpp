#pragma once

#include <cstdint>
#include <string_view>

#include "base/key.hpp"
#include "peercore/crypto/siphash.hpp"
#include "peercore/routing/peer_scores.hpp"
#include "peercore/routing/sent_messages.hpp"

namespace peercore::bindings {

/// A message router's sent ids and peer scores, keyed by Python objects. Thread safety: the GIL.
class RouterState {
 public:
  explicit RouterState(const crypto::HashKey& key);
  RouterState(const RouterState&) = delete;
  RouterState& operator=(const RouterState&) = delete;
  ~RouterState();

  void configure(const routing::SentMessagesLimits& limits) noexcept { sent_.configure(limits); }

  enum class Begin : std::uint8_t { begun, duplicate, raised };
  /// Marks a message as in flight. Raises TypeError for an unhashable id.
  [[nodiscard]] Begin begin_message(PyObject* id);
  /// Preserves a Python error that is set.
  void end_message(PyObject* id, bool arrived);
  [[nodiscard]] std::size_t sent_count() const noexcept { return sent_.size(); }
  /// A new dict: id -> seconds since the message was begun. Null with a Python error set.
  [[nodiscard]] PyObject* sent_ages() const;

  /// `suspended_at`: monotonic time at which the send began to wait, or 0 if it never did. Only str peers are scored.
  void record_send(PyObject* peer, bool arrived, Seconds suspended_at);
  /// A new list of the tuple `peers`, best first. `reachable`: any container. Null with a Python error set.
  [[nodiscard]] PyObject* rank(PyObject* peers, PyObject* reachable);

  [[nodiscard]] int traverse(visitproc visit, void* arg) const { return objects_.traverse(visit, arg); }

 private:
  /// A reference to a str, or the number that `objects_` has given to any other hashable.
  struct MessageId {
    PyObject* text = nullptr;
    std::uint64_t number = 0;

    [[nodiscard]] std::string_view bytes() const noexcept;
    [[nodiscard]] KeyView object_key() const noexcept { return {bytes(), 0, KeyRing::kObjectTag}; }
    [[nodiscard]] bool operator==(const MessageId& other) const noexcept;
  };

  [[nodiscard]] bool read_id(PyObject* object, bool add, MessageId& id);
  [[nodiscard]] std::uint32_t hash(const MessageId& id) const noexcept;
  void release(const MessageId& id);

  KeyRing objects_;
  crypto::HashKey hash_key_;
  routing::SentMessages<MessageId> sent_{{}};
  routing::PeerScores scores_;
};

}  // namespace peercore::bindings
