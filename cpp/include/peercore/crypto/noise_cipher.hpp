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

/// One direction of an encrypted link: Noise's CipherState for transport messages, with AES-256-GCM and empty
/// associated data. The nth call seals or opens the nth message, so one that is lost, repeated or moved does not open.
///
/// Not thread-safe. Move-only. Allocates nothing but room in `out`; about 0.35 us per KB and 0.5 us per message.
class NoiseCipher {
 public:
  static constexpr std::size_t kTagBytes = AesGcm::kTagBytes;
  /// Noise keeps this nonce for REKEY. No message gets it.
  static constexpr std::uint64_t kLastCount = std::numeric_limits<std::uint64_t>::max();

  /// `count` is the number of the first message; only tests begin elsewhere than at 0.
  [[nodiscard]] static Result<NoiseCipher> create(const Secret& key, AesGcm::Use use, std::uint64_t count = 0);

  /// Writes `plaintext.size() + kTagBytes` bytes to `out`, which may be the plaintext's own memory.
  [[nodiscard]] Result<void> seal(std::string_view plaintext, char* out) { return seal(std::span(&plaintext, 1), out); }
  /// The same for a plaintext in pieces. Each of them may lie where its part of the output goes.
  [[nodiscard]] Result<void> seal(std::span<const std::string_view> plaintext, char* out);
  /// The same, appended.
  [[nodiscard]] Result<void> seal(std::string_view plaintext, std::string& out);

  /// Writes the plaintext to `out`, which may be `sealed`'s own memory and has room for `sealed.size() - kTagBytes`.
  /// Returns its size. Errc::link_protocol when the message is not the peer's next one; `out` has none of it then, and
  /// the link is to be ended.
  [[nodiscard]] Result<std::size_t> open(std::string_view sealed, char* out) { return open(sealed, {}, out); }
  /// The same with the first bytes, as many as there are, in `head`, and only the others at `out`.
  [[nodiscard]] Result<std::size_t> open(std::string_view sealed, std::span<char> head, char* out);

  /// Goes on with a new key (Noise's Rekey), which does not give away what was sent before. Both sides do it between
  /// the same two messages. `count` goes on.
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
