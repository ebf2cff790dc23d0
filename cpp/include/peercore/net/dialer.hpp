#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/address.hpp"
#include "peercore/net/connect_race.hpp"
#include "peercore/net/loop_driver.hpp"
#include "peercore/net/proxy_tunnel.hpp"
#include "peercore/net/resolver.hpp"
#include "peercore/net/stream.hpp"
#include "peercore/net/tls_context.hpp"
#include "peercore/net/tls_stream.hpp"

namespace peercore::net {

struct DialTarget {
  std::string host;  ///< a name or an address, IPv6 without brackets
  std::uint16_t port = 0;
  /// Connect to this Unix socket instead; `host` still names the server for TLS.
  std::string unix_path;
  /// Plain when null.
  std::shared_ptr<TlsContext> tls;
  /// The name to verify; empty: `host`.
  std::string server_name;
  /// Prefer `Address::shortcut` if the same user listens there. Not for TLS.
  bool shortcut = false;
  /// Instead of `tls`: creates each connection's TLS codec.
  std::function<std::unique_ptr<TlsCodec>(std::string server_name, TlsBuffers& buffers)> tls_codec{};
  /// Which of a family's addresses is tried first. Counting it up spreads connections over the replicas of a name.
  std::size_t rotation = 0;
  /// Connect only to this proxy, and leave looking up `host` to it. With TLS, the stream is a tunnel through it.
  /// Without, the stream ends at the proxy, and the caller addresses its requests accordingly. Not for `unix_path`.
  std::optional<HttpProxy> proxy{};

  [[nodiscard]] bool has_tls() const noexcept { return tls != nullptr || tls_codec != nullptr; }
  /// The proxy that reads and forwards each request. Null also if the requests pass through a proxy's tunnel.
  [[nodiscard]] const HttpProxy* forwarding_proxy() const noexcept { return proxy && !has_tls() ? &*proxy : nullptr; }
  /// "host:port" or the path, as errors name it.
  [[nodiscard]] std::string text() const;
};

/// A connection attempt: name lookup, Happy Eyeballs, a proxy's tunnel, TLS handshake. Loop thread only.
///
/// Destroying it cancels it. Otherwise `done` is called once, after `Dialer::dial` has returned, and may destroy the
/// Dial.
class Dial final : private TimerHeap::Handler, private Poller::Handler {
 public:
  /// The stream, or Errc::host_not_found, connect_failed (with each address's reason, and the last one's `os_error`),
  /// connect_timeout (with the stage reached), tls_failed, tls_certificate, invalid_argument (Unix path), or an error
  /// of `ProxyTunnel::step`.
  using Done = std::function<void(Result<std::unique_ptr<Stream>>)>;

  Dial(const Dial&) = delete;
  Dial& operator=(const Dial&) = delete;
  ~Dial();

  /// After a failure: what happened at the proxy. Null if there is none, or if it had opened the tunnel.
  [[nodiscard]] std::unique_ptr<ProxyFailure> take_proxy_failure() noexcept { return std::move(proxy_failure_); }

 private:
  friend class Dialer;

  /// One address that is being tried.
  class Attempt;

  Dial(LoopDriver& loop, Resolver& resolver, DialTarget target, Done done);
  void start(Seconds deadline);
  void find_addresses();
  void race_for(const Result<Resolver::Addresses>& found);
  void follow(const ConnectRace::Step& step);
  void begin_attempt(std::size_t index);
  void attempt_failed(std::size_t index);
  void attempt_ready(std::size_t index);
  void connected(std::size_t index);
  void begin_tls(FileDescriptor socket);
  void step_tunnel();
  void step_handshake();
  void wait_for(std::uint32_t events);
  void wait_for_next_start();
  [[nodiscard]] bool is_shortcut(const Address& address) const noexcept {
    return target_.shortcut && target_.unix_path.empty() && address.family() == AF_UNIX;
  }

  void on_timer(Timer timer, std::uint64_t tag) override;
  void on_ready(std::uint32_t events) override;

  void finish(Result<std::unique_ptr<Stream>> result);
  void give_up() noexcept;
  void leave_poller() noexcept;
  /// What it is connecting to at present, as errors name it.
  [[nodiscard]] std::string destination() const;
  [[nodiscard]] Error failed(const std::string& reasons, int os_error = 0) const;
  [[nodiscard]] Error timeout() const;

  LoopDriver& loop_;
  Resolver& resolver_;
  DialTarget target_;
  Done done_;
  bool starting_ = false;
  std::optional<Result<std::unique_ptr<Stream>>> early_;  ///< a result from before `dial` returned
  Timer deadline_;
  Timer next_start_;
  Timer delivery_;
  Resolver::Query query_;
  std::vector<Address> addresses_;
  std::optional<ConnectRace> race_;
  std::vector<std::unique_ptr<Attempt>> attempts_;
  std::string reasons_;  ///< of the attempts that failed
  int os_error_ = 0;     ///< of the last of them
  std::unique_ptr<TlsStream> handshaking_;
  std::unique_ptr<ProxyTunnel> tunnel_;  ///< on the socket of `handshaking_`, until it is open
  std::unique_ptr<ProxyFailure> proxy_failure_;
};

/// Opens connections. Loop thread only. `loop` outlives it and its Dials.
class Dialer {
 public:
  Dialer(LoopDriver& loop, std::shared_ptr<Resolver> resolver) : loop_(loop), resolver_(std::move(resolver)) {}

  /// `deadline` is on the loop's clock.
  [[nodiscard]] std::unique_ptr<Dial> dial(DialTarget target, Seconds deadline, Dial::Done done);

 private:
  LoopDriver& loop_;
  std::shared_ptr<Resolver> resolver_;
};

}  // namespace peercore::net
