#include "peercore/routing/held_messages.hpp"

#include <memory>
#include <new>
#include <span>
#include <string_view>
#include <utility>

namespace peercore::routing {
namespace {

// Bytes behind a `Held`: the views of its path, then the characters of all its texts.
std::size_t room_for(const HopMessage& message) noexcept {
  std::size_t bytes = message.path.size_bytes() + message.id.size() + message.original_sender.size() +
                      message.final_destination.size() + message.payload.size();
  for (const std::string_view node : message.path) {
    bytes += node.size();
  }
  return bytes;
}

void move_texts(HopMessage& message, void* room) noexcept {
  const std::span path(static_cast<std::string_view*>(room), message.path.size());
  char* next = static_cast<char*>(room) + path.size_bytes();
  const auto copy = [&next](std::string_view text) {
    return std::string_view(std::exchange(next, copy_text(next, text)), text.size());
  };
  message.id = copy(message.id);
  message.original_sender = copy(message.original_sender);
  message.final_destination = copy(message.final_destination);
  for (std::size_t i = 0; i < path.size(); ++i) {
    std::construct_at(&path[i], copy(message.path[i]));
  }
  message.path = path;
  message.payload = copy(message.payload);
}

}  // namespace

Held& HeldMessages::add(HopMessage&& message, std::uint32_t id_hash) {
  if (size() == index_.capacity()) [[unlikely]] {
    grow();
  }
  void* const memory = ::operator new(sizeof(Held) + room_for(message));
  Held& held = *new (memory) Held(std::move(message), id_hash);
  move_texts(held.message, &held + 1);
  held.chained = index_.insert(id_hash, &held);
  return held;
}

void HeldMessages::erase(Held& held) noexcept {
  if (Held* before = index_.head(held.id_hash); before == &held) {
    index_.set_head(held.id_hash, held.chained);
  } else {
    while (before->chained != &held) {
      before = before->chained;
    }
    before->chained = held.chained;
  }
  index_.erase(held.id_hash);
  destroy(held);
}

void HeldMessages::destroy(Held& held) noexcept {
  std::destroy_at(&held);
  ::operator delete(&held);
}

[[gnu::noinline]] void HeldMessages::grow() {
  HashIndex<Held*> larger(index_.next_size());
  each([&](Held& held) { held.chained = larger.insert(held.id_hash, &held); });
  index_ = std::move(larger);
}

}  // namespace peercore::routing
