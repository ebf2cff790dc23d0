#pragma once

#include <cstddef>
#include <cstdint>
#include <limits>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "peercore/base/result.hpp"
#include "peercore/crypto/aes_gcm.hpp"

namespace peercore::crypto {

/// One direction of a link: Noise's CipherState with AES-256-GCM. The nonce is the message count, so a lost, replayed
/// or reordered message fails authentication.
///
/// Not thread-safe. About 0.35 us per KB and 0.5 us per message.
class NoiseCipher {
 public:
  static constexpr std::size_t kTagBytes = AesGcm::kTagBytes;
  /// Reserved by Noise for REKEY.
  static constexpr std::uint64_t kLastCount = std::numeric_limits<std::uint64_t>::max();

  /// `count`: the first nonce; other than 0 only in tests.
  [[nodiscard]] static Result<NoiseCipher> create(const Secret& key, AesGcm::Use use, std::uint64_t count = 0);

  /// Writes `plaintext.size() + kTagBytes` bytes to `out`, which may alias the plaintext.
  [[nodiscard]] Result<void> seal(std::string_view plaintext, char* out) { return seal(std::span(&plaintext, 1), out); }
  /// Gathering form. Each piece may alias its part of the output.
  [[nodiscard]] Result<void> seal(std::span<const std::string_view> plaintext, char* out);
  /// Appending form.
  [[nodiscard]] Result<void> seal(std::string_view plaintext, std::string& out);

  /// Writes `sealed.size() - kTagBytes` bytes to `out`, which may alias `sealed`, and returns that size.
  /// Errc::link_protocol when authentication fails: `out` holds no plaintext, and the link must be closed.
  [[nodiscard]] Result<std::size_t> open(std::string_view sealed, char* out) { return open(sealed, {}, out); }
  /// Scattering form: fills `head` first, then `out`.
  [[nodiscard]] Result<std::size_t> open(std::string_view sealed, std::span<char> head, char* out);

  /// Noise's Rekey, for forward secrecy. Both sides call it between the same two messages. `count` continues.
  [[nodiscard]] Result<void> rekey();

  /// Messages sealed or opened so far.
  [[nodiscard]] std::uint64_t count() const noexcept { return count_; }

 private:
  NoiseCipher(AesGcm cipher, AesGcm::Use use, std::uint64_t count)
      : cipher_(std::move(cipher)), use_(use), count_(count) {}

  AesGcm cipher_;
  AesGcm::Use use_;
  std::uint64_t count_;
};

}  // namespace peercore::crypto
