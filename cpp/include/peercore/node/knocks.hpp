#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <unordered_map>
#include <utility>

#include "peercore/crypto/link_identity.hpp"
#include "peercore/net/scheduler.hpp"
#include "peercore/node/config.hpp"
#include "peercore/node/handshakes.hpp"
#include "peercore/node/transport.hpp"

namespace peercore::node {

/// A node's knocks, in both directions. A knock is a connection of its own with a handshake, one request and one
/// response (docs/internals/formats/wire_format.md). It is no link, so it also works between nodes that do not allow
/// each other.
///
/// Incoming knocks have the limits and the timeout of handshakes. Not thread-safe. What it is given by reference
/// outlives it. Destroying it closes all knocks without callbacks.
class Knocks {
 public:
  /// Precedes the handshake. A link begins with a zero.
  static constexpr char kFirstByte = 'k';
  /// The size limit for a request, and for a response.
  static constexpr std::size_t kMaxBytes = 16'000;

  /// Gets the response, Errc::link_handshake, link_wrong_peer, link_protocol, link_lost or the transport's error.
  using Done = std::function<void(Result<std::string> response)>;
  /// Leads to `respond` or `end`, after it has returned.
  using Handler = std::function<void(std::uint64_t knock, const std::string& peer_id, std::string_view request)>;

  Knocks(net::Scheduler& scheduler, Transport& transport, const crypto::LinkIdentity& identity,
         crypto::IdentityVerifier& verifier, const Config& config);
  Knocks(const Knocks&) = delete;
  Knocks& operator=(const Knocks&) = delete;
  ~Knocks();

  /// Returns the knock's number; `done` is called once, later. The request goes only to a node that has proved
  /// `peer_id`. Errc::invalid_argument for an invalid id, Errc::link_too_large.
  [[nodiscard]] Result<std::uint64_t> knock(const Endpoint& to, const std::string& peer_id, std::string_view request,
                                            Done done);

  /// Null stops the answering.
  void set_handler(Handler handler) { handler_ = std::move(handler); }
  [[nodiscard]] bool has_handler() const noexcept { return handler_ != nullptr; }
  /// Takes a stream from which `kFirstByte` has been read. `source` as in `Transport::Accepted`.
  void accept(std::unique_ptr<net::ByteStream> stream, const std::string& source);
  /// Ignores a knock that has ended. Errc::link_too_large.
  [[nodiscard]] Result<void> respond(std::uint64_t knock, std::string_view response);

  /// Closes a knock, unless it has ended. An outgoing one gets `outcome`.
  void end(std::uint64_t knock, Result<std::string> outcome = Errc::link_lost);
  void end_all(const Error& error);
  [[nodiscard]] std::size_t size() const noexcept { return knocks_.size(); }

 private:
  class Knock;

  net::Scheduler& scheduler_;
  Transport& transport_;
  const crypto::LinkIdentity& identity_;
  crypto::IdentityVerifier& verifier_;
  const Config& config_;
  Handler handler_;
  Handshakes incoming_;
  std::uint64_t last_number_ = 0;
  std::unordered_map<std::uint64_t, std::unique_ptr<Knock>> knocks_;
};

}  // namespace peercore::node
