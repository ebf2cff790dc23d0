#include "peercore/wire/websocket/frame.hpp"

#include <bit>
#include <cstring>
#include <span>

#include "peercore/base/big_endian.hpp"

namespace peercore::wire::websocket {
namespace {

using HeaderStatus = FrameHeaderReader::Status;

// The first byte of a header.
constexpr unsigned kFinBit = 0x80;
constexpr unsigned kReservedBits = 0x70;
constexpr unsigned kOpcodeBits = 0x0F;

// The second byte. The two highest values of its length announce an extended length instead.
constexpr unsigned kMaskBit = 0x80;
constexpr unsigned kLengthBits = 0x7F;
constexpr unsigned kLength16Follows = 126;
constexpr unsigned kLength64Follows = 127;

constexpr std::uint64_t kMaxLength7 = 125;
constexpr std::uint64_t kMaxLength16 = 0xFFFF;
constexpr std::uint64_t kMaxLength64 = 0x7FFF'FFFF'FFFF'FFFF;

// Consumes an extended length of `Size` bytes, which must be above `shorter_max`, the maximum of the next shorter form.
template <std::size_t Size>
HeaderStatus parse_extended_length(std::string_view& bytes, std::uint64_t shorter_max, std::uint64_t& length) noexcept {
  if (bytes.size() < Size) {
    return HeaderStatus::incomplete;
  }
  length = get_number<Size>(bytes.data());
  bytes.remove_prefix(Size);
  return length > shorter_max && length <= kMaxLength64 ? HeaderStatus::complete : HeaderStatus::malformed;
}

// Consumes a header from `bytes`. Both arguments are meaningful afterwards only if the header is complete.
HeaderStatus parse_frame_header(std::string_view& bytes, FrameHeader& header) noexcept {
  if (bytes.size() < 2) {
    return HeaderStatus::incomplete;
  }
  const auto first = static_cast<std::uint8_t>(bytes[0]);
  const auto second = static_cast<std::uint8_t>(bytes[1]);
  bytes.remove_prefix(2);

  header.fin = (first & kFinBit) != 0;
  header.has_reserved_bits = (first & kReservedBits) != 0;
  header.opcode = static_cast<std::uint8_t>(first & kOpcodeBits);
  header.payload_bytes = second & kLengthBits;
  if (is_control(header.opcode) && (!header.fin || header.payload_bytes > kControlBytes)) {
    return HeaderStatus::malformed;
  }

  if (header.payload_bytes > kMaxLength7) {
    const HeaderStatus status = header.payload_bytes == kLength16Follows
                                    ? parse_extended_length<2>(bytes, kMaxLength7, header.payload_bytes)
                                    : parse_extended_length<8>(bytes, kMaxLength16, header.payload_bytes);
    if (status != HeaderStatus::complete) {
      return status;
    }
  }

  header.mask.reset();
  if ((second & kMaskBit) != 0) {
    MaskKey key{};
    if (bytes.size() < key.size()) {
      return HeaderStatus::incomplete;
    }
    std::memcpy(key.data(), bytes.data(), key.size());
    bytes.remove_prefix(key.size());
    header.mask = key;
  }
  return HeaderStatus::complete;
}

// Works on eight bytes at a time, with the key repeated twice and rotated so that it lines up with `offset`.
void apply_mask(std::span<char> bytes, MaskKey key, std::uint64_t offset) noexcept {
  const std::uint64_t once = get_number<sizeof key>(reinterpret_cast<const char*>(key.data()));
  const auto rotation = static_cast<int>(8 * (offset % key.size()));
  const std::uint64_t pattern = big_endian(std::rotl(once << 32U | once, rotation));

  const std::size_t whole_words_end = bytes.size() - (bytes.size() % sizeof pattern);
  for (std::size_t at = 0; at < whole_words_end; at += sizeof pattern) {
    std::uint64_t word = 0;
    std::memcpy(&word, bytes.data() + at, sizeof word);
    word ^= pattern;
    std::memcpy(bytes.data() + at, &word, sizeof word);
  }
  for (std::size_t at = whole_words_end; at < bytes.size(); ++at) {
    bytes[at] = static_cast<char>(static_cast<std::uint8_t>(bytes[at]) ^ key[(offset + at) % key.size()]);
  }
}

}  // namespace

FrameHeaderReader::Status FrameHeaderReader::read(std::string_view& input) noexcept {
  // The header's size is not known yet, so this may copy too much. Only the header's bytes are consumed below.
  const std::size_t copied = input.copy(buffer_.data() + buffered_, buffer_.size() - buffered_);
  std::string_view unparsed(buffer_.data(), buffered_ + copied);
  const Status status = parse_frame_header(unparsed, header_);
  if (status == Status::complete) {
    input.remove_prefix(copied - unparsed.size());
    buffered_ = 0;
  } else {
    input.remove_prefix(copied);
    buffered_ += copied;
  }
  return status;
}

void append_payload(std::string& out, std::string_view bytes, const std::optional<MaskKey>& mask,
                    std::uint64_t offset) {
  out.append(bytes);
  if (mask) {
    apply_mask(std::span(out).last(bytes.size()), *mask, offset);
  }
}

void write_frame(std::string& out, std::uint8_t opcode, std::string_view payload, const std::optional<MaskKey>& mask) {
  std::array<char, kMaxFrameHeaderBytes> header{};
  char* end = put_number<1>(header.data(), kFinBit | opcode);
  const unsigned mask_bit = mask ? kMaskBit : 0;
  if (payload.size() <= kMaxLength7) {
    end = put_number<1>(end, mask_bit | payload.size());
  } else if (payload.size() <= kMaxLength16) {
    end = put_number<1>(end, mask_bit | kLength16Follows);
    end = put_number<2>(end, payload.size());
  } else {
    end = put_number<1>(end, mask_bit | kLength64Follows);
    end = put_number<8>(end, payload.size());
  }
  if (mask) {
    std::memcpy(end, mask->data(), mask->size());
    end += mask->size();
  }
  out.reserve(out.size() + header.size() + payload.size());
  out.append(std::string_view(header.data(), end));
  append_payload(out, payload, mask, 0);
}

}  // namespace peercore::wire::websocket
