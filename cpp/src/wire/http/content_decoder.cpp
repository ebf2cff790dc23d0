#include "peercore/wire/http/content_decoder.hpp"

#include <libdeflate.h>
#include <zlib.h>
#include <zstd.h>
#include <zstd_errors.h>

#include <algorithm>
#include <array>
#include <ranges>

#include "peercore/base/large_memory.hpp"
#include "peercore/wire/http/field.hpp"
#include "wire/http/body_limit.hpp"

namespace peercore::wire::http {
namespace {

constexpr std::size_t kPiece = std::size_t{16} << 10U;  // decoded at a time: fits the first-level cache

Error broken(const char* what) { return {Errc::http_encoding, what}; }

// Counts the output against the limits.
class Budget {
 public:
  explicit Budget(const DecoderLimits& limits) noexcept : limits_(limits) {}

  // `untaken`: what there is already where it is to go.
  [[nodiscard]] Result<void> made(std::size_t bytes, std::size_t untaken) {
    out_ += bytes;
    if (untaken + bytes > limits_.untaken_bytes) {
      return Error{Errc::http_too_large,
                   "a part of the body decodes to more than " + std::to_string(limits_.untaken_bytes) + " bytes"};
    }
    if (out_ > limits_.output_bytes) {
      return Error{Errc::http_too_large, body_too_large(limits_.output_bytes)};
    }
    return {};
  }

 private:
  DecoderLimits limits_;
  std::uint64_t out_ = 0;
};

// gzip, and deflate with zlib's header or without.
class Inflate final : public ContentCoding {
 public:
  enum class Format : std::uint8_t { gzip, deflate };

  Inflate(Format format, const DecoderLimits& limits) noexcept : format_(format), budget_(limits) {}
  Inflate(const Inflate&) = delete;
  Inflate& operator=(const Inflate&) = delete;
  ~Inflate() override {
    if (state_ != State::undetected) {
      inflateEnd(&stream_);
    }
  }

  Result<void> feed(std::string_view in, std::string& out) override {
    if (state_ == State::undetected) {
      if (Result<void> begun = begin(in); !begun || state_ == State::undetected) {
        return begun;
      }
    }
    if (!held_.empty()) {
      const std::string held = std::exchange(held_, {});
      PEERCORE_RETURN_IF_ERROR(inflate_all(held, out));
    }
    return inflate_all(in, out);
  }

  Result<void> finish(std::string& /*out*/) override {
    const bool one_stray_byte = later_member_ && stream_.total_in == 1;
    const bool whole =
        state_ == State::ended || (format_ == Format::gzip && (state_ == State::trailer || flushed_ || one_stray_byte));
    return whole ? Result<void>() : broken("the compressed body is cut off");
  }

 private:
  enum class State : std::uint8_t {
    undetected,  ///< zlib is not set up yet. The first bytes choose its format, and lead to `blocks`.
    blocks,      ///< Inside a member. The end of its last block leads to `trailer`.
    trailer,     ///< Only the checksum is to come. Then `ended`.
    ended,       ///< A member is complete. More input leads to `blocks`.
  };

  static constexpr std::string_view kPadding{"\r\n \t\0", 5};
  // Flags in z_stream::data_type. Below them it counts the unused bits of the last byte.
  static constexpr unsigned kLastBlock = 64;
  static constexpr unsigned kBlockEnded = 128;

  // The two bytes of zlib's header (RFC 1950 §2.2) tell it from a stream without one.
  static bool is_zlib(unsigned first, unsigned second) noexcept {
    return (first & 0x0FU) == Z_DEFLATED && (first >> 4U) <= 7U && (first * 256U + second) % 31U == 0;
  }

  Result<void> begin(std::string_view& in) {
    int window_bits = MAX_WBITS + 16;  // gzip alone
    if (format_ == Format::deflate) {
      if (held_.size() + in.size() < 2) {
        held_ += in;
        return {};
      }
      const std::string start = held_ + std::string(in.substr(0, 2 - held_.size()));
      const bool zlib = is_zlib(static_cast<unsigned char>(start[0]), static_cast<unsigned char>(start[1]));
      window_bits = zlib ? MAX_WBITS : -MAX_WBITS;
    }
    if (inflateInit2(&stream_, window_bits) != Z_OK) {
      return Errc::out_of_memory;
    }
    state_ = State::blocks;
    return {};
  }

  Result<void> inflate_all(std::string_view in, std::string& out) {
    // zlib counts in 32 bits.
    constexpr std::size_t kMaxInput = std::size_t{1} << 30U;
    while (!in.empty()) {
      const std::string_view part = in.substr(0, kMaxInput);
      in.remove_prefix(part.size());
      PEERCORE_RETURN_IF_ERROR(inflate_part(part, out));
    }
    return {};
  }

  Result<void> inflate_part(std::string_view in, std::string& out) {
    for (bool more = false; more || !in.empty();) {
      if (state_ == State::ended && format_ == Format::gzip && kPadding.find(in.front()) != std::string_view::npos) {
        in.remove_prefix(1);
        continue;
      }
      if (state_ == State::ended) {  // members follow each other (RFC 1952 §2.2)
        inflateReset(&stream_);
        later_member_ = true;
        state_ = State::blocks;
      }
      stream_.next_in = reinterpret_cast<Bytef*>(const_cast<char*>(in.data()));
      stream_.avail_in = static_cast<uInt>(in.size());
      stream_.next_out = reinterpret_cast<Bytef*>(piece_.data());
      stream_.avail_out = static_cast<uInt>(piece_.size());
      const int code = ::inflate(&stream_, Z_BLOCK);
      if (code == Z_MEM_ERROR) {
        return Errc::out_of_memory;
      }
      if (code != Z_OK && code != Z_STREAM_END && code != Z_BUF_ERROR) {
        return broken("the compressed body is broken");
      }
      const std::size_t made = piece_.size() - stream_.avail_out;
      PEERCORE_RETURN_IF_ERROR(budget_.made(made, out.size()));
      out.append(piece_.data(), made);
      const auto position = static_cast<unsigned>(stream_.data_type);
      const bool block_ended = (position & kBlockEnded) != 0;
      if (code == Z_STREAM_END) {
        state_ = State::ended;
      } else if (block_ended && (position & kLastBlock) != 0) {
        state_ = State::trailer;
      }
      flushed_ = (position == kBlockEnded && stream_.total_out > 0) || (flushed_ && stream_.avail_in == in.size());
      in.remove_prefix(in.size() - stream_.avail_in);
      more = state_ != State::ended && (block_ended || stream_.avail_out == 0);
    }
    return {};
  }

  Format format_;
  Budget budget_;
  z_stream stream_{};
  State state_ = State::undetected;
  bool later_member_ = false;
  bool flushed_ = false;  // the input so far ends exactly with a block
  std::string held_;      // a first byte that does not tell yet whether zlib's header is there
  std::array<char, kPiece> piece_;
};

// gzip through libdeflate, which needs all its input at once, and decodes only one complete member. Any other body goes
// to zlib, which also finds the right error.
class WholeGzip final : public ContentCoding {
 public:
  explicit WholeGzip(const DecoderLimits& limits) noexcept : limits_(limits) {}

  Result<void> feed(std::string_view in, std::string& out) override {
    if (zlib_ == nullptr && held_.size() + in.size() <= limits_.held_bytes) {
      held_ += in;
      return {};
    }
    PEERCORE_RETURN_IF_ERROR(leave_to_zlib(out));
    return zlib_->feed(in, out);
  }

  Result<void> finish(std::string& out) override {
    if (zlib_ == nullptr && inflate_held(out)) {
      return {};
    }
    PEERCORE_RETURN_IF_ERROR(leave_to_zlib(out));
    return zlib_->finish(out);
  }

 private:
  struct Free {
    void operator()(libdeflate_decompressor* decompressor) const noexcept {
      libdeflate_free_decompressor(decompressor);
    }
  };

  Result<void> leave_to_zlib(std::string& out) {
    if (zlib_ != nullptr) {
      return {};
    }
    zlib_ = std::make_unique<Inflate>(Inflate::Format::gzip, limits_);
    return zlib_->feed(std::exchange(held_, {}), out);
  }

  // A member ends with the size of its content, in four bytes with the lowest first (RFC 1952 §2.3).
  [[nodiscard]] std::size_t declared_size() const noexcept {
    std::size_t size = 0;
    for (const char byte : held_ | std::views::reverse | std::views::take(4)) {
      size = size << 8U | static_cast<unsigned char>(byte);
    }
    return size;
  }

  bool inflate_held(std::string& out) const {
    constexpr std::size_t kMaxRatio = 1032;  // of the format, so a larger size is false
    const std::size_t before = out.size();
    const std::size_t size = declared_size();
    const std::unique_ptr<libdeflate_decompressor, Free> decompressor(libdeflate_alloc_decompressor());
    if (size > kMaxRatio * held_.size() || !Budget(limits_).made(size, before) || decompressor == nullptr) {
      return false;
    }
    resize_for_overwrite(out, before + size);
    std::size_t used = 0;
    const libdeflate_result result = libdeflate_gzip_decompress_ex(decompressor.get(), held_.data(), held_.size(),
                                                                   &out[before], size, &used, nullptr);
    const bool is_whole = result == LIBDEFLATE_SUCCESS && used == held_.size();
    out.resize(is_whole ? before + size : before);
    return is_whole;
  }

  DecoderLimits limits_;
  std::string held_;
  std::unique_ptr<Inflate> zlib_;
};

class Zstd final : public ContentCoding {
 public:
  explicit Zstd(const DecoderLimits& limits) : budget_(limits), stream_(ZSTD_createDCtx()) {
    if (stream_) {
      ZSTD_DCtx_setParameter(stream_.get(), ZSTD_d_windowLogMax, limits.zstd_window_log);
    }
  }

  [[nodiscard]] bool ready() const noexcept { return stream_ != nullptr; }

  Result<void> feed(std::string_view in, std::string& out) override {
    ZSTD_inBuffer from{in.data(), in.size(), 0};
    bool filled = false;
    while (from.pos < from.size || filled) {
      ZSTD_outBuffer to{piece_.data(), piece_.size(), 0};
      expected_ = ZSTD_decompressStream(stream_.get(), &to, &from);
      if (ZSTD_isError(expected_) != 0U) {
        return failed(expected_);
      }
      PEERCORE_RETURN_IF_ERROR(budget_.made(to.pos, out.size()));
      out.append(piece_.data(), to.pos);
      filled = expected_ != 0 && to.pos == to.size;
    }
    return {};
  }

  Result<void> finish(std::string& /*out*/) override {
    return expected_ == 0 ? Result<void>() : broken("the compressed body is cut off");
  }

 private:
  struct Free {
    void operator()(ZSTD_DCtx* context) const noexcept { ZSTD_freeDCtx(context); }
  };

  static Error failed(std::size_t state) {
    switch (ZSTD_getErrorCode(state)) {
      case ZSTD_error_frameParameter_windowTooLarge:
        return {Errc::http_too_large, "the compressed body asks for too large a window"};
      case ZSTD_error_memory_allocation:
        return {Errc::out_of_memory, {}};
      default:
        return broken("the compressed body is broken");
    }
  }

  Budget budget_;
  std::unique_ptr<ZSTD_DCtx, Free> stream_;
  std::size_t expected_ = 0;  // bytes that the frame still needs, as far as known
  std::array<char, kPiece> piece_;
};

enum class Coding : std::uint8_t { identity, gzip, deflate, zstd, unknown };

Coding coding_of(std::string_view name) noexcept {
  const auto is = [&](std::string_view other) { return equals_ignoring_case(name, other); };
  if (is("gzip") || is("x-gzip")) {
    return Coding::gzip;
  }
  if (is("deflate")) {
    return Coding::deflate;
  }
  if (is("zstd")) {
    return Coding::zstd;
  }
  return is("identity") ? Coding::identity : Coding::unknown;
}

// Only the coding that is undone last may hold input back, since `finish` gives its output to no other.
std::unique_ptr<ContentCoding> make_coding(Coding coding, const DecoderLimits& limits, bool is_undone_last) {
  if (coding == Coding::gzip && is_undone_last && limits.held_bytes != 0) {
    return std::make_unique<WholeGzip>(limits);
  }
  if (coding != Coding::zstd) {
    return std::make_unique<Inflate>(coding == Coding::gzip ? Inflate::Format::gzip : Inflate::Format::deflate, limits);
  }
  auto zstd = std::make_unique<Zstd>(limits);
  return zstd->ready() ? std::move(zstd) : nullptr;
}

}  // namespace

bool ContentDecoder::supports(std::string_view content_encoding) noexcept {
  while (true) {
    const std::string_view name = take_list_element(content_encoding);
    if (name.empty() || coding_of(name) == Coding::unknown) {
      return name.empty();
    }
  }
}

Result<std::unique_ptr<ContentDecoder>> ContentDecoder::create(std::string_view content_encoding,
                                                               const DecoderLimits& limits) {
  std::unique_ptr<ContentDecoder> decoder(new ContentDecoder(limits));
  for (std::string_view name = take_list_element(content_encoding); !name.empty();
       name = take_list_element(content_encoding)) {
    const Coding coding = coding_of(name);
    if (coding == Coding::unknown) {
      return Error{Errc::http_encoding, "unsupported Content-Encoding: expected gzip, deflate, zstd or identity"};
    }
    if (coding == Coding::identity) {
      continue;
    }
    if (decoder->codings_.size() == limits.codings) {
      return Error{Errc::http_too_large, "the body has more than " + std::to_string(limits.codings) + " codings"};
    }
    auto made = make_coding(coding, limits, decoder->codings_.empty());
    if (!made) {
      return Errc::out_of_memory;
    }
    decoder->codings_.insert(decoder->codings_.begin(), std::move(made));
  }
  decoder->between_.resize(decoder->codings_.size());
  return decoder;
}

Result<void> ContentDecoder::feed(std::string_view in, std::string& out) {
  fed_ = fed_ || !in.empty();
  if (codings_.empty()) {
    passed_ += in.size();
    if (passed_ > limits_.output_bytes) {
      return Error{Errc::http_too_large, body_too_large(limits_.output_bytes)};
    }
    out.append(in);
    return {};
  }
  for (std::size_t stage = 0; stage < codings_.size(); ++stage) {
    const bool last = stage + 1 == codings_.size();
    std::string& made = last ? out : between_[stage];
    if (!last) {
      made.clear();
    }
    PEERCORE_RETURN_IF_ERROR(codings_[stage]->feed(in, made));
    in = made;
  }
  return {};
}

Result<void> ContentDecoder::finish(std::string& out) {
  if (!fed_) {
    return {};
  }
  for (const auto& coding : codings_) {
    PEERCORE_RETURN_IF_ERROR(coding->finish(out));
  }
  return {};
}

std::string decode_prefix(std::string_view content_encoding, std::string_view body, std::size_t max_bytes) {
  // The decoder drops the whole piece that exceeds its limit, so allow for one more. An uncompressed body is one piece.
  auto decoder = ContentDecoder::create(content_encoding, {.output_bytes = std::max(max_bytes + kPiece, body.size())});
  if (!decoder) {
    return {};
  }
  std::string decoded;
  if (const auto fed = decoder.value()->feed(body, decoded); !fed && fed.error().code != Errc::http_too_large) {
    return {};
  }
  decoded.resize(std::min(decoded.size(), max_bytes));
  return decoded;
}

}  // namespace peercore::wire::http
