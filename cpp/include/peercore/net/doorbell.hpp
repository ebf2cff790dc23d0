#pragma once

#include <cstddef>
#include <memory>
#include <vector>

#include "peercore/base/platform/events.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/poller.hpp"
#include "peercore/net/shared_channel.hpp"
#include "peercore/net/system_calls.hpp"

namespace peercore::net {

/// Wakes a loop for its shared-memory channels. Peers `ring` its eventfd only after `rest`; a busy loop polls the
/// memory, which costs neither side a system call.
///
/// `ring` is thread-safe; the rest is for the loop thread. `poller` outlives it. Remove a channel before destroying it.
class Doorbell final : private Poller::Handler {
 public:
  /// A limit, because every loop iteration polls all channels.
  static constexpr std::size_t kMaxChannels = 64;

  /// Errors as Poller::add's. It always fails in the POSIX build, which has no such channels.
  [[nodiscard]] static Result<std::unique_ptr<Doorbell>> create(Poller& poller, SystemCalls& calls);
  Doorbell(const Doorbell&) = delete;
  Doorbell& operator=(const Doorbell&) = delete;
  ~Doorbell() { poller_.remove(event_.fd(), *this); }

  /// Passed to peer processes, which `ring` it.
  [[nodiscard]] int fd() const noexcept { return event_.fd(); }
  static void ring(int bell) noexcept;

  [[nodiscard]] bool is_full() const noexcept { return channels_.size() == kMaxChannels; }
  /// Reports kReadable to the handler of `socket` when `channel` is ready; for reading only while it asks for that.
  void add(SharedChannel& channel, int socket) { channels_.push_back({&channel, socket}); }
  void remove(const SharedChannel& channel) noexcept;

  /// Calls the handlers of the ready channels; returns their number.
  std::size_t dispatch();
  [[nodiscard]] bool is_ready() const noexcept;
  /// Whether any channel is in a burst (`SharedChannel::take_burst`).
  [[nodiscard]] bool take_burst() noexcept;
  /// Call before the loop sleeps: asks peers to ring. False if a channel is ready now.
  [[nodiscard]] bool rest() noexcept;

 private:
  struct Entry {
    SharedChannel* channel;
    int socket;
    friend bool operator==(const Entry&, const Entry&) = default;
  };

  Doorbell(Poller& poller, platform::Wakeup event) noexcept : poller_(poller), event_(std::move(event)) {}
  [[nodiscard]] bool is_ready(const Entry& entry) const noexcept;
  void on_ready(std::uint32_t /*events*/) override {}  // `dispatch` polls anyway

  Poller& poller_;
  platform::Wakeup event_;
  std::vector<Entry> channels_;
};

}  // namespace peercore::net
