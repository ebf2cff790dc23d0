#pragma once

#include <cstdint>
#include <utility>

#include "peercore/net/byte_stream.hpp"
#include "peercore/net/poller.hpp"

namespace peercore::net {

/// A ByteStream over a socket, which it owns. To wait, either `attach` and `watch` it, or add `fd()` to a Poller with
/// `wanted_events`.
///
/// Fork: in a child every operation fails with Errc::forked and sends nothing, so the parent's connection survives.
class Stream : public ByteStream, private Poller::Handler {
 public:
  /// Sets the poller that `watch` uses. It outlives the stream.
  void attach(Poller& poller) noexcept { poller_ = &poller; }
  [[nodiscard]] Result<void> watch(Watcher& watcher, bool reading, bool writing) final {
    const std::uint32_t events = reading || writing ? wanted_events(reading, writing) : 0;
    const bool added = std::exchange(watcher_, &watcher) != nullptr;
    return added ? poller_->modify(fd(), events, *this) : poller_->add(fd(), events, *this);
  }
  void unwatch() noexcept final {
    if (std::exchange(watcher_, nullptr) != nullptr) {
      poller_->remove(fd(), *this);
    }
  }

  /// Checks an idle connection without consuming data: would_block means open and quiet, done means unexpected bytes.
  /// TLS session tickets are processed on the way.
  [[nodiscard]] virtual Io peek() = 0;
  /// The events to wait for. TLS may have to write in order to read.
  [[nodiscard]] virtual std::uint32_t wanted_events(bool reading, bool writing) const noexcept = 0;
  [[nodiscard]] virtual int fd() const noexcept = 0;

 private:
  void on_ready(std::uint32_t events) final { watcher_->on_ready((events & (kHangUp | kError)) != 0); }

  Poller* poller_ = nullptr;
  Watcher* watcher_ = nullptr;
};

}  // namespace peercore::net
