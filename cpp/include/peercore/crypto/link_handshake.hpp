#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/crypto/link_identity.hpp"
#include "peercore/crypto/noise_xx.hpp"

namespace peercore::crypto {

/// The authenticated peer, and the ciphers of both directions.
struct LinkPeer {
  PublicKey public_key{};
  std::string peer_id;         ///< SHA-256 of the public key, in hexadecimal digits
  std::uint8_t version = 0;    ///< the highest protocol version that both sides support
  std::uint32_t features = 0;  ///< those that both sides have
  NoiseCipher send;
  NoiseCipher receive;
};

/// One side of the link handshake (docs/internals/formats/wire_format.md), without I/O. Timeouts are the caller's.
///
///   Messages so far  Next message
///   0                The initiator sends its ephemeral key.
///   1                The responder sends its keys and its identity.
///   2                The initiator sends its static key and its identity.
///   3                None: the handshake is `finished`.
///
/// Not thread-safe. Uses about 3 KB and buffers at most one message. Costs 250 us, plus 150 for an unknown identity.
class LinkHandshake {
 public:
  using Role = NoiseXX::Role;
  static constexpr std::string_view kPrologue = "peercore link 1";

  struct Options {
    Role role = Role::initiator;
    /// The expected peer; empty accepts any.
    std::string peer_id;
    /// For tests; otherwise generated.
    std::optional<DhKeyPair> ephemeral;
    /// What the handshake is for. It fails unless both sides agree.
    std::string_view prologue = kPrologue;
  };

  /// `own` and `verifier` outlive the handshake.
  LinkHandshake(const LinkIdentity& own, IdentityVerifier& verifier, Options options);

  /// Appends the initiator's first message, or nothing for the responder. Call once.
  [[nodiscard]] Result<void> start(std::string& out);

  /// Consumes received bytes and appends the response to `out`. Returns the number consumed; any rest is the peer's
  /// first records.
  ///
  /// Errc::link_handshake for an invalid handshake. Errc::link_wrong_peer for an unexpected peer or this node itself;
  /// its text begins with the id that responded. An error appends nothing and is permanent.
  [[nodiscard]] Result<std::size_t> receive(std::string_view bytes, std::string& out);

  [[nodiscard]] bool finished() const noexcept { return finished_; }
  /// Only the initiator's last message is missing, so the initiator may already have finished.
  [[nodiscard]] bool awaits_last() const noexcept { return noise_.messages() == 2; }
  /// The outcome, once, when finished.
  [[nodiscard]] LinkPeer take_peer();

 private:
  static constexpr std::size_t kLengthBytes = 2;

  [[nodiscard]] Result<std::size_t> take_bytes(std::string_view bytes, std::string& out);
  /// The length prefix in `partial_`, if it is valid for the next message.
  [[nodiscard]] Result<std::size_t> announced_bytes() const;
  [[nodiscard]] Result<void> on_message(std::string_view message, std::string& out);
  [[nodiscard]] Result<void> write(std::string_view payload, std::string& out);
  [[nodiscard]] Result<void> check_peer(std::string_view payload);
  [[nodiscard]] Result<void> finish();

  const LinkIdentity& own_;
  IdentityVerifier& verifier_;
  const Role role_;
  const std::string wanted_;
  NoiseXX noise_;
  std::string partial_;  ///< the incomplete length prefix or message
  std::size_t needed_ = kLengthBytes;
  RemoteIdentity remote_;
  std::optional<LinkPeer> peer_;
  bool finished_ = false;
  std::optional<Error> failure_;
};

}  // namespace peercore::crypto
