#include "peercore/net/doorbell.hpp"

#include <unistd.h>

#include <algorithm>
#include <array>

namespace peercore::net {

Result<std::unique_ptr<Doorbell>> Doorbell::create(Poller& poller, SystemCalls& calls) {
  platform::Wakeup event = calls.wakeup();
  if (!event.is_open()) {
    return Error{Errc::connect_failed, "no eventfd: " + describe_errno(errno)};
  }
  std::unique_ptr<Doorbell> made(new Doorbell(poller, std::move(event)));
  // Edge-triggered, so the counter need not be read.
  PEERCORE_RETURN_IF_ERROR(poller.add(made->fd(), kReadable | kEdgeTriggered, *made));
  return made;
}

void Doorbell::ring(int bell) noexcept {
  const std::uint64_t one = 1;
  static_cast<void>(::write(bell, &one, sizeof one));  // fails only when it has been rung 2^64 times
}

void Doorbell::remove(const SharedChannel& channel) noexcept {
  std::erase_if(channels_, [&](const Entry& entry) { return entry.channel == &channel; });
}

bool Doorbell::is_ready(const Entry& entry) const noexcept {
  const std::optional<std::uint32_t> wanted = poller_.wanted(entry.socket);
  return wanted && entry.channel->is_ready((*wanted & kReadable) != 0);
}

bool Doorbell::is_ready() const noexcept {
  return std::any_of(channels_.begin(), channels_.end(), [this](const Entry& entry) { return is_ready(entry); });
}

bool Doorbell::take_burst() noexcept {
  bool burst = false;
  for (const Entry& entry : channels_) {
    burst = entry.channel->take_burst() || burst;
  }
  return burst;
}

std::size_t Doorbell::dispatch() {
  std::array<Entry, kMaxChannels> ready;  // NOLINT(*-member-init): as many as `count` says
  std::size_t count = 0;
  for (const Entry& entry : channels_) {
    if (is_ready(entry)) {
      entry.channel->cancel_wait();
      ready.at(count++) = entry;
    }
  }
  for (std::size_t i = 0; i < count; ++i) {
    // A handler may remove any channel.
    if (std::find(channels_.begin(), channels_.end(), ready.at(i)) != channels_.end()) {
      poller_.inject(ready.at(i).socket, kReadable);
    }
  }
  return count;
}

bool Doorbell::rest() noexcept {
  bool ready = false;
  for (const Entry& entry : channels_) {
    const std::optional<std::uint32_t> wanted = poller_.wanted(entry.socket);
    ready = (wanted && !entry.channel->wait((*wanted & kReadable) != 0)) || ready;
  }
  return !ready;
}

}  // namespace peercore::net
