#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/link/violation.hpp"

struct ZSTD_CCtx_s;
struct ZSTD_DCtx_s;

namespace peercore::link {

/// Detects encrypted or compressed data by its number of distinct bytes: 0.1 us for 4 KB, where zstd needs 10.
[[nodiscard]] bool looks_random(std::string_view bytes) noexcept;

/// Compresses a payload, or the bytes of a data frame, as one zstd frame (RFC 8878). Shared by a thread's links,
/// because zstd's state is about 1 MB and slow to set up. Not thread-safe.
class PayloadCodec {
 public:
  /// The limit in both directions: a larger payload would block the loop for more than a few milliseconds.
  static constexpr std::size_t kMaxUnpacked = std::size_t{1} << 20U;
  /// The decompression limit is `kFreeBytes` plus `kMaxRatio` times the compressed size. JSON reaches 10 to 50.
  static constexpr std::size_t kFreeBytes = std::size_t{64} << 10U;
  static constexpr std::size_t kMaxRatio = 256;

  PayloadCodec();
  ~PayloadCodec();
  PayloadCodec(const PayloadCodec&) = delete;
  PayloadCodec& operator=(const PayloadCodec&) = delete;

  /// Valid until the next call; nullopt unless it saves an eighth. About 3 us per KB.
  [[nodiscard]] std::optional<std::string_view> pack(std::string_view payload);
  /// `payload` is valid until the next call. It must decode to exactly `unpacked_bytes`.
  [[nodiscard]] Violation unpack(std::string_view packed, std::uint64_t unpacked_bytes, std::string_view& payload);

  /// How much of the earlier frames a frame may refer to. That is all the state that a link keeps.
  static constexpr std::size_t kHistory = std::size_t{32} << 10U;
  /// What `pack_frame` adds at most.
  static constexpr std::size_t kMaxGrowth = 16;
  /// Compresses at most `kMaxPlaintext` bytes and adds them to `history`. Valid until the next call; empty on failure.
  [[nodiscard]] std::string_view pack_frame(std::string_view bytes, std::string& history, int level);
  /// The reverse. Valid until its next call; empty if the frame is broken or too large.
  [[nodiscard]] std::string_view unpack_frame(std::string_view packed, std::string& history);

 private:
  struct Free {
    void operator()(ZSTD_CCtx_s* context) const noexcept;
    void operator()(ZSTD_DCtx_s* context) const noexcept;
  };

  [[nodiscard]] std::string_view compress(std::string_view bytes, std::string_view history, int level, std::size_t max);

  std::unique_ptr<ZSTD_CCtx_s, Free> packing_;
  std::unique_ptr<ZSTD_DCtx_s, Free> unpacking_;
  std::vector<char> packed_;
  std::vector<char> unpacked_;
  std::vector<char> frame_;
};

}  // namespace peercore::link
