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

/// Who is at the other end, and the ciphers of both directions.
struct LinkPeer {
  PublicKey public_key{};
  std::string peer_id;         ///< SHA-256 of the public key, in hexadecimal digits
  std::uint8_t version = 0;    ///< of records, frames and sessions: the newest that both sides speak
  std::uint32_t features = 0;  ///< those that both sides have
  NoiseCipher send;
  NoiseCipher receive;
};

/// One side of the handshake that begins every link (docs/wire_format.md): bytes in, bytes out.
///
/// Not thread-safe. Holds about 3 KB, and never more than one message of the peer, whatever is sent. Time limits are
/// the caller's. A handshake costs each side 250 us, and 150 more when the peer's identity is new.
class LinkHandshake {
 public:
  using Role = NoiseXX::Role;
  static constexpr std::string_view kPrologue = "peercore link 1";

  struct Options {
    Role role = Role::initiator;
    /// The peer that is wanted; empty for any.
    std::string peer_id;
    /// Drawn when it is needed; only tests give one.
    std::optional<DhKeyPair> ephemeral;
  };

  /// `own` and `verifier` outlive the handshake.
  LinkHandshake(const LinkIdentity& own, IdentityVerifier& verifier, Options options);

  /// Appends what is to be sent before anything has come: the initiator's first message, or nothing. Call it once.
  [[nodiscard]] Result<void> start(std::string& out);

  /// Takes received bytes, in pieces of any size, and appends to `out` what is to be sent. Returns how many were taken:
  /// all, until the handshake is finished; what remains are the peer's first records.
  ///
  /// Errc::link_handshake when this is not a handshake of ours, Errc::link_wrong_peer when the peer is not the wanted
  /// one, or is this node itself; that one's text begins with the id of who answers. Nothing was appended to `out`
  /// then, and every further call gives the same error.
  [[nodiscard]] Result<std::size_t> receive(std::string_view bytes, std::string& out);

  [[nodiscard]] bool finished() const noexcept { return finished_; }
  /// Only the initiator's last message is missing: for the initiator the handshake may be finished.
  [[nodiscard]] bool awaits_last() const noexcept { return noise_.messages() == 2; }
  /// The outcome, once, when finished.
  [[nodiscard]] LinkPeer take_peer();

 private:
  static constexpr std::size_t kLengthBytes = 2;

  [[nodiscard]] Result<std::size_t> take_bytes(std::string_view bytes, std::string& out);
  /// What `partial_` says as a length, if a message of that length can come now.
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
  std::string partial_;  ///< what has come of the peer's length or message
  std::size_t needed_ = kLengthBytes;
  RemoteIdentity remote_;
  std::optional<LinkPeer> peer_;
  bool finished_ = false;
  std::optional<Error> failure_;
};

}  // namespace peercore::crypto
