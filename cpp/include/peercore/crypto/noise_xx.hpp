#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/crypto/noise_cipher.hpp"
#include "peercore/crypto/noise_symmetric.hpp"
#include "peercore/crypto/x25519.hpp"

namespace peercore::crypto {

/// One side of Noise_XX_25519_AESGCM_SHA256 (revision 34): `-> e`, `<- e, ee, s, es`, `-> s, se`. The first payload is
/// cleartext, the second is encrypted to an unauthenticated peer, the third to the authenticated one.
///
/// With a pre-shared key it is Noise_XXpsk0 (section 9): the first message already proves that key.
///
/// Not thread-safe. After an error every call fails.
class NoiseXX {
 public:
  enum class Role : std::uint8_t { initiator, responder };
  static constexpr std::string_view kName = "Noise_XX_25519_AESGCM_SHA256";
  static constexpr std::string_view kPskName = "Noise_XXpsk0_25519_AESGCM_SHA256";
  /// The maximum size of a whole message (section 3).
  static constexpr std::size_t kMaxMessage = 65535;

  /// `static_key` outlives the handshake. Only tests pass `ephemeral`.
  NoiseXX(Role role, const DhKeyPair& static_key, std::string_view prologue,
          std::optional<DhKeyPair> ephemeral = std::nullopt, const std::optional<Secret>& psk = std::nullopt);

  /// Whether the next message is this side's.
  [[nodiscard]] bool next_is_write() const noexcept;
  [[nodiscard]] bool finished() const noexcept { return step_ == kSteps; }
  /// Messages written and read so far, 0 to 3; -1 after an error.
  [[nodiscard]] int messages() const noexcept { return step_; }

  /// Appends the next message. Errc::invalid_argument when it is not this side's turn or the payload is too long.
  [[nodiscard]] Result<void> write_message(std::string_view payload, std::string& out);
  /// Appends the payload of the peer's next message. Errc::link_handshake when the message is invalid.
  [[nodiscard]] Result<void> read_message(std::string_view message, std::string& payload);

  /// Known to the initiator after the second message, to the responder after the third.
  [[nodiscard]] const std::optional<DhPublicKey>& remote_static_key() const noexcept { return remote_static_; }
  /// Identifies the finished handshake (section 11.2). Not secret.
  [[nodiscard]] const Digest& handshake_hash() const noexcept { return symmetric_.hash(); }

  struct Transport {
    NoiseCipher send;
    NoiseCipher receive;
  };
  /// When finished; Errc::invalid_argument before.
  [[nodiscard]] Result<Transport> split() const;

 private:
  static constexpr int kSteps = 3;
  static constexpr int kFailed = -1;

  [[nodiscard]] Result<void> write_parts(std::string_view payload, std::string& out);
  [[nodiscard]] Result<void> read_parts(std::string_view message, std::string& payload);
  [[nodiscard]] Result<void> write_ephemeral(std::string& out);
  [[nodiscard]] Result<void> read_ephemeral(std::string_view& message);
  void mix_public_ephemeral(std::string_view key);
  [[nodiscard]] Result<void> write_static(std::string& out);
  [[nodiscard]] Result<void> read_static(std::string_view& message);
  /// Mixes in the secret of both ephemeral keys (`ee`).
  [[nodiscard]] Result<void> mix_ephemerals();
  /// Mixes in the secret of the responder's static key (`es`) or the initiator's (`se`) with the other's ephemeral key.
  [[nodiscard]] Result<void> mix_static_of(Role owner);
  [[nodiscard]] Result<void> mix_agreed(const DhKeyPair& own, const DhPublicKey& other);

  const Role role_;
  const bool has_psk_;
  const DhKeyPair& static_key_;
  std::optional<DhKeyPair> ephemeral_;
  std::optional<DhPublicKey> remote_ephemeral_;
  std::optional<DhPublicKey> remote_static_;
  NoiseSymmetric symmetric_;
  int step_ = 0;
};

}  // namespace peercore::crypto
