// Streams and time that a fuzzer controls, for relays and knocks.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>

#include "byte_reader.hpp"
#include "peercore/net/byte_stream.hpp"
#include "peercore/net/scheduler.hpp"

namespace peercore::fuzz {

/// One connection, as its client sees it.
struct Client {
  std::string unread;  ///< by the code under test
  std::string received;
  bool ended = false;
  bool full = false;    ///< takes no more bytes
  bool closed = false;  ///< by the code under test
  bool proved = false;  ///< has sent a valid proof to a relay
  net::ByteStream::Watcher* watcher = nullptr;
};

class Stream final : public net::ByteStream {
 public:
  explicit Stream(Client& client) : client_(client) {}
  Stream(const Stream&) = delete;
  Stream& operator=(const Stream&) = delete;
  ~Stream() override {
    require(client_.watcher == nullptr, "a stream is unwatched before it is destroyed");
    client_.closed = true;
  }

  Result<void> watch(Watcher& watcher, bool /*reading*/, bool /*writing*/) override {
    client_.watcher = &watcher;
    return {};
  }
  void unwatch() noexcept override { client_.watcher = nullptr; }
  Io read(char* into, std::size_t size) override {
    if (client_.unread.empty()) {
      return {client_.ended ? Io::Kind::closed : Io::Kind::would_block};
    }
    const std::size_t bytes = client_.unread.copy(into, size);
    client_.unread.erase(0, bytes);
    return {Io::Kind::done, bytes};
  }
  Io write(std::string_view head, std::string_view body) override {
    if (client_.full) {
      return {Io::Kind::would_block};
    }
    require(head != "granted" || body.empty() || client_.proved, "only a valid proof gets a reservation");
    client_.received.append(head).append(body);
    return {Io::Kind::done, head.size() + body.size()};
  }
  void shutdown() noexcept override {}
  [[nodiscard]] const Error& error() const noexcept override { return error_; }

 private:
  Client& client_;
  Error error_{Errc::connection_lost, "unused"};
};

struct VirtualClock : Clock {
  [[nodiscard]] Seconds monotonic() const noexcept override { return time; }
  [[nodiscard]] Seconds wall() const noexcept override { return time; }
  Seconds time{1000};
};

class VirtualTime final : private VirtualClock, public net::Scheduler {
 public:
  VirtualTime() : net::Scheduler(static_cast<const Clock&>(*this)) {}
  void advance(Seconds by) {
    time += by;
    while (timers_.run_due(time, 16) > 0) {
    }
  }

 private:
  void on_scheduled() override {}
};

}  // namespace peercore::fuzz
