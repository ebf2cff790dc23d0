#include "peercore/link/payload_codec.hpp"

#include <zstd.h>

#include <algorithm>
#include <array>
#include <cstring>

namespace peercore::link {
namespace {

// Faster than a gigabit network, with most of the higher levels' gain.
constexpr int kLevel = 1;

bool is_bomb(std::size_t packed, std::uint64_t unpacked) noexcept {
  return unpacked > PayloadCodec::kMaxUnpacked ||
         (unpacked > PayloadCodec::kFreeBytes &&
          (unpacked - PayloadCodec::kFreeBytes) / PayloadCodec::kMaxRatio > packed);
}

// Detects encrypted or compressed data by its number of distinct bytes: 0.1 us for 4 KB, where zstd needs 10.
bool looks_random(std::string_view payload) noexcept {
  constexpr std::size_t kSample = 128;
  constexpr std::uint64_t kMany = 140;  // of 256 random bytes 162 differ, of text 60
  std::array<std::uint8_t, 256> seen{};
  const std::string_view middle = payload.substr(payload.size() / 2);
  for (const std::string_view part : {payload.substr(payload.size() / 4, kSample), middle.substr(0, kSample)}) {
    for (const char byte : part) {
      seen[static_cast<std::uint8_t>(byte)] = 1;
    }
  }
  std::uint64_t columns = 0;  // eight sums of 32 each, quicker than counting one by one
  for (std::size_t at = 0; at < seen.size(); at += sizeof columns) {
    std::uint64_t row = 0;
    std::memcpy(&row, &seen[at], sizeof row);
    columns += row;
  }
  std::uint64_t many = 0;
  for (; columns != 0; columns >>= 8U) {
    many += columns & 0xFFU;
  }
  return many >= kMany;
}

char* room(std::vector<char>& buffer, std::size_t size) {
  if (buffer.size() < size) {
    buffer.resize(std::max(size, PayloadCodec::kFreeBytes));
  }
  return buffer.data();
}

}  // namespace

void PayloadCodec::Free::operator()(ZSTD_CCtx_s* context) const noexcept { ZSTD_freeCCtx(context); }
void PayloadCodec::Free::operator()(ZSTD_DCtx_s* context) const noexcept { ZSTD_freeDCtx(context); }

PayloadCodec::PayloadCodec() = default;
PayloadCodec::~PayloadCodec() = default;

std::optional<std::string_view> PayloadCodec::pack(std::string_view payload) {
  if (payload.size() > kMaxUnpacked || looks_random(payload)) {
    return std::nullopt;
  }
  if (!packing_) {
    packing_.reset(ZSTD_createCCtx());
    if (!packing_) {
      return std::nullopt;
    }
    ZSTD_CCtx_setParameter(packing_.get(), ZSTD_c_compressionLevel, kLevel);
    // The message header has the size.
    ZSTD_CCtx_setParameter(packing_.get(), ZSTD_c_contentSizeFlag, 0);
  }
  // zstd fails when the output exceeds this.
  const std::size_t worthwhile = payload.size() - payload.size() / 8;
  const std::size_t size =
      ZSTD_compress2(packing_.get(), room(packed_, worthwhile), worthwhile, payload.data(), payload.size());
  if (ZSTD_isError(size) != 0U || is_bomb(size, payload.size())) {
    return std::nullopt;
  }
  return std::string_view(packed_.data(), size);
}

Violation PayloadCodec::unpack(std::string_view packed, std::uint64_t unpacked_bytes, std::string_view& payload) {
  if (is_bomb(packed.size(), unpacked_bytes)) {
    return Violation::payload_bomb;
  }
  if (!unpacking_) {
    unpacking_.reset(ZSTD_createDCtx());
  }
  const auto expected = static_cast<std::size_t>(unpacked_bytes);
  char* const out = room(unpacked_, expected);
  // Single-pass decoding allocates no window, whatever the frame declares.
  const std::size_t size =
      unpacking_ ? ZSTD_decompressDCtx(unpacking_.get(), out, expected, packed.data(), packed.size()) : expected + 1;
  payload = {out, expected};
  return size == expected ? Violation::none : Violation::payload_broken;
}

}  // namespace peercore::link
