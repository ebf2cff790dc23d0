#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string_view>
#include <vector>

#include "peercore/link/violation.hpp"

struct ZSTD_CCtx_s;
struct ZSTD_DCtx_s;

namespace peercore::link {

/// Compresses each payload as one zstd frame (RFC 8878). Shared by a thread's links, because zstd's state is about 1 MB
/// and slow to set up. Not thread-safe.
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

 private:
  struct Free {
    void operator()(ZSTD_CCtx_s* context) const noexcept;
    void operator()(ZSTD_DCtx_s* context) const noexcept;
  };

  std::unique_ptr<ZSTD_CCtx_s, Free> packing_;
  std::unique_ptr<ZSTD_DCtx_s, Free> unpacking_;
  std::vector<char> packed_;
  std::vector<char> unpacked_;
};

}  // namespace peercore::link
