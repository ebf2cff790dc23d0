#include "peercore/link/payload_codec.hpp"

#include <zstd.h>

#include <algorithm>
#include <array>
#include <cstring>

#include "peercore/link/record.hpp"

namespace peercore::link {
namespace {

// Faster than a gigabit network, with most of the higher levels' gain.
constexpr int kLevel = 1;
// Every zstd frame begins so; a data frame leaves it out.
constexpr std::string_view kMagic = "\x28\xB5\x2F\xFD";

bool is_bomb(std::size_t packed, std::uint64_t unpacked) noexcept {
  return unpacked > PayloadCodec::kMaxUnpacked ||
         (unpacked > PayloadCodec::kFreeBytes &&
          (unpacked - PayloadCodec::kFreeBytes) / PayloadCodec::kMaxRatio > packed);
}

char* room(std::vector<char>& buffer, std::size_t size) {
  if (buffer.size() < size) {
    buffer.resize(std::max(size, PayloadCodec::kFreeBytes));
  }
  return buffer.data();
}

void remember(std::string& history, std::string_view bytes) {
  history.erase(0, std::max(history.size() + bytes.size(), PayloadCodec::kHistory) - PayloadCodec::kHistory);
  history += bytes;
}

}  // namespace

bool looks_random(std::string_view bytes) noexcept {
  constexpr std::size_t kSample = 128;
  constexpr std::uint64_t kMany = 140;  // of 256 random bytes 162 differ, of text 60
  std::array<std::uint8_t, 256> seen{};
  const std::string_view middle = bytes.substr(bytes.size() / 2);
  for (const std::string_view part : {bytes.substr(bytes.size() / 4, kSample), middle.substr(0, kSample)}) {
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

void PayloadCodec::Free::operator()(ZSTD_CCtx_s* context) const noexcept { ZSTD_freeCCtx(context); }
void PayloadCodec::Free::operator()(ZSTD_DCtx_s* context) const noexcept { ZSTD_freeDCtx(context); }

PayloadCodec::PayloadCodec() = default;
PayloadCodec::~PayloadCodec() = default;

// Empty if the result would exceed `max`.
std::string_view PayloadCodec::compress(std::string_view bytes, std::string_view history, int level, std::size_t max) {
  if (!packing_) {
    packing_.reset(ZSTD_createCCtx());
    if (!packing_) {
      return {};
    }
    // The message header has the size, and a data frame needs none.
    ZSTD_CCtx_setParameter(packing_.get(), ZSTD_c_contentSizeFlag, 0);
  }
  ZSTD_CCtx_reset(packing_.get(), ZSTD_reset_session_only);  // after a failure it would refuse the next two
  ZSTD_CCtx_setParameter(packing_.get(), ZSTD_c_compressionLevel, level);
  ZSTD_CCtx_refPrefix(packing_.get(), history.data(), history.size());
  const std::size_t size = ZSTD_compress2(packing_.get(), room(packed_, max), max, bytes.data(), bytes.size());
  return {packed_.data(), ZSTD_isError(size) != 0U ? 0 : size};
}

std::optional<std::string_view> PayloadCodec::pack(std::string_view payload) {
  if (payload.size() > kMaxUnpacked || looks_random(payload)) {
    return std::nullopt;
  }
  const std::string_view packed = compress(payload, {}, kLevel, payload.size() - payload.size() / 8);
  return packed.empty() || is_bomb(packed.size(), payload.size()) ? std::nullopt : std::optional(packed);
}

std::string_view PayloadCodec::pack_frame(std::string_view bytes, std::string& history, int level) {
  const std::string_view packed = compress(bytes, history, level, ZSTD_compressBound(bytes.size()));
  if (packed.empty() || packed.size() > bytes.size() + kMaxGrowth) {
    return {};
  }
  remember(history, bytes);
  return packed.substr(kMagic.size());
}

std::string_view PayloadCodec::unpack_frame(std::string_view packed, std::string& history) {
  if (!unpacking_) {
    unpacking_.reset(ZSTD_createDCtx());
  }
  const std::size_t whole = kMagic.size() + packed.size();
  char* const out = room(frame_, kMaxPlaintext + whole);
  char* const in = out + kMaxPlaintext;
  std::copy(packed.begin(), packed.end(), std::copy(kMagic.begin(), kMagic.end(), in));
  if (!unpacking_ || ZSTD_findFrameCompressedSize(in, whole) != whole) {
    return {};
  }
  ZSTD_DCtx_refPrefix(unpacking_.get(), history.data(), history.size());
  const std::size_t size = ZSTD_decompressDCtx(unpacking_.get(), out, kMaxPlaintext, in, whole);
  const std::string_view bytes(out, ZSTD_isError(size) != 0U ? 0 : size);
  remember(history, bytes);
  return bytes;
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
