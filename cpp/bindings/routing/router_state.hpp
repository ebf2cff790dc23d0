#pragma once

#include <cstdint>
#include <string_view>

#include "base/key.hpp"
#include "peercore/crypto/siphash.hpp"
#include "peercore/routing/sent_messages.hpp"

namespace peercore::bindings {

/// What a message router remembers: the ids of recent messages, to reject duplicates. They are Python objects.
/// Thread safety: the GIL.
class RouterState {
 public:
  explicit RouterState(const crypto::HashKey& key);
  RouterState(const RouterState&) = delete;
  RouterState& operator=(const RouterState&) = delete;
  ~RouterState();

  void configure(const routing::SentMessagesLimits& limits) noexcept { sent_.configure(limits); }

  enum class Begin : std::uint8_t { begun, duplicate, raised };
  /// Marks a message as in flight, unless its id is a duplicate. Raises TypeError for an unhashable id.
  [[nodiscard]] Begin begin_message(PyObject* id);
  /// Records the outcome of a message in flight. Preserves a Python error that is set.
  void end_message(PyObject* id, bool delivered);
  [[nodiscard]] std::size_t sent_count() const noexcept { return sent_.size(); }
  /// A new dict from each remembered id to the seconds since its `begin_message`. Null with a Python error set.
  [[nodiscard]] PyObject* sent_ages() const;

  [[nodiscard]] int traverse(visitproc visit, void* arg) const { return object_keys_.traverse(visit, arg); }

 private:
  /// A reference to a str, or the number that `object_keys_` has given to any other hashable.
  struct MessageId {
    PyObject* text = nullptr;
    std::uint64_t number = 0;

    [[nodiscard]] std::string_view bytes() const noexcept;
    [[nodiscard]] KeyView object_key() const noexcept { return {bytes(), 0, KeyRing::kObjectTag}; }
    [[nodiscard]] bool operator==(const MessageId& other) const noexcept;
  };

  [[nodiscard]] bool to_message_id(PyObject* object, bool add, MessageId& id);
  [[nodiscard]] std::uint32_t hash(const MessageId& id) const noexcept;
  void release(const MessageId& id);

  KeyRing object_keys_;
  crypto::HashKey hash_key_;
  routing::SentMessages<MessageId> sent_{{}};
};

}  // namespace peercore::bindings
