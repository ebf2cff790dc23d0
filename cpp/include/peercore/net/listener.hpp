#pragma once

#include <sys/types.h>

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "peercore/base/file_descriptor.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/address.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/loop_driver.hpp"
#include "peercore/net/stream.hpp"
#include "peercore/net/tls_context.hpp"

namespace peercore::net {

/// A listening TCP or Unix socket. Loop thread only; `loop` outlives it.
///
/// Destroying it removes a Unix socket's file if that is still its own, and leaves accepted streams open. When
/// descriptors or memory run out it reports that to `loop` and pauses for `kPause`, and clients wait in the backlog. A
/// forked child accepts nothing and leaves the file alone.
class Listener final : private Poller::Handler, private TimerHeap::Handler {
 public:
  /// Called for each connection; `from` is empty for Unix sockets. May destroy the Listener.
  using Accepted = std::function<void(std::unique_ptr<Stream> stream, const Address& from)>;

  /// Accepts per loop iteration.
  static constexpr int kMaxAtOnce = 64;
  static constexpr Seconds kPause{0.1};

  /// Port 0 picks a free port. A stale Unix socket file is replaced. With `tls`, accepted streams have their handshake
  /// still to do. Errc::connect_failed with the system's reason; Errc::forked.
  [[nodiscard]] static Result<std::unique_ptr<Listener>> open(LoopDriver& loop, const Address& at, Accepted accepted,
                                                              std::shared_ptr<TlsContext> tls = nullptr);
  /// Also listens at the `Address::shortcut`, if `wanted`, free and without TLS. Its connections report the first
  /// listener's address as `from`.
  [[nodiscard]] static Result<std::vector<std::unique_ptr<Listener>>> open_with_shortcut(
      LoopDriver& loop, const Address& at, Accepted accepted, std::shared_ptr<TlsContext> tls = nullptr,
      bool wanted = true);
  Listener(const Listener&) = delete;
  Listener& operator=(const Listener&) = delete;
  ~Listener();

  /// Where it listens, with the port that the system chose.
  [[nodiscard]] const Address& address() const noexcept { return address_; }

 private:
  struct FileIdentity {
    dev_t device = 0;
    ino_t number = 0;
    friend bool operator==(const FileIdentity&, const FileIdentity&) = default;
  };

  Listener(LoopDriver& loop, Accepted accepted, std::shared_ptr<TlsContext> tls, bool is_shortcut) noexcept
      : loop_(loop), accepted_(std::move(accepted)), tls_(std::move(tls)), is_shortcut_(is_shortcut) {}
  [[nodiscard]] static Result<std::unique_ptr<Listener>> open(LoopDriver& loop, const Address& at, Accepted accepted,
                                                              std::shared_ptr<TlsContext> tls, bool is_shortcut);
  [[nodiscard]] Result<void> begin(const Address& at);
  [[nodiscard]] bool bind(const Address& at);
  [[nodiscard]] bool is_abandoned(const Address& at) const;
  [[nodiscard]] bool take_one();
  void pause();
  void on_ready(std::uint32_t events) override;
  void on_timer(Timer timer, std::uint64_t tag) override;
  [[nodiscard]] static FileIdentity identify(const std::string& path) noexcept;

  LoopDriver& loop_;
  Accepted accepted_;
  std::shared_ptr<TlsContext> tls_;
  const bool is_shortcut_;
  ForkGuard guard_;
  FileDescriptor socket_;
  Address address_;
  std::string path_;  ///< of a Unix socket in the file system
  FileIdentity file_;
  Timer resume_;
  std::shared_ptr<bool> alive_ = std::make_shared<bool>(true);  ///< tells `on_ready` that the callback destroyed this
};

}  // namespace peercore::net
