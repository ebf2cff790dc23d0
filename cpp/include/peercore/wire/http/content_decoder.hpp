#pragma once

#include <cstddef>
#include <cstdint>
#include <limits>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/result.hpp"

namespace peercore::wire::http {

/// Limits on decoding one body. Exceeding one is `Errc::http_too_large`.
struct DecoderLimits {
  /// Bytes of the decoded body, and of what any coding in between decodes to. As `ParserLimits::body_bytes`.
  std::uint64_t output_bytes = std::uint64_t{64} << 20U;

  /// Bytes that `out` of `feed` may come to hold, for a body without any other bound that is taken part by part: a few
  /// kilobytes can decode to all memory there is, before the reader takes a part.
  std::uint64_t untaken_bytes = std::numeric_limits<std::uint64_t>::max();

  /// Largest window a zstd frame may ask for, as a power of two: 8 MB, what RFC 9659 allows for this coding. The memory
  /// is taken when the frame begins.
  int zstd_window_log = 23;

  /// Codings in one Content-Encoding. Two are rare; every one of them multiplies what a byte can become.
  std::size_t codings = 3;
};

/// One coding of a Content-Encoding being undone. Internal to ContentDecoder.
class ContentCoding {
 public:
  ContentCoding() = default;
  ContentCoding(const ContentCoding&) = delete;
  ContentCoding& operator=(const ContentCoding&) = delete;
  virtual ~ContentCoding() = default;
  /// Appends what `in` decodes to.
  [[nodiscard]] virtual Result<void> feed(std::string_view in, std::string& out) = 0;
  /// After the last byte: `http_encoding` when the stream is cut off.
  [[nodiscard]] virtual Result<void> finish() const = 0;
};

/// Undoes the Content-Encoding of one body, part by part: gzip and x-gzip (RFC 1952), deflate (with zlib's header as
/// RFC 9110 has it, or without, as some servers send it), zstd (RFC 8878), identity; several members of each; several
/// codings in reverse order. gzip may lack its checksum, end at a flush, or have padding behind it, as aiohttp allows;
/// but a body that stops in the middle of its content is an error.
///
/// Not thread-safe. Keeps no input; holds 40 KB per deflate coding, up to the window per zstd coding. After an error it
/// must not be used again.
class ContentDecoder {
 public:
  /// Whether `create` knows every coding in the list. A response in another coding can still be handed on undecoded.
  [[nodiscard]] static bool supports(std::string_view content_encoding) noexcept;

  /// For the value of a Content-Encoding field; an empty one is identity. Errors: `http_encoding` for a coding that is
  /// not known, `http_too_large` for too many, `out_of_memory`.
  [[nodiscard]] static Result<std::unique_ptr<ContentDecoder>> create(std::string_view content_encoding,
                                                                      const DecoderLimits& limits = {});

  /// Appends what `in` decodes to; may be nothing yet. Errors: `http_encoding` for bytes that are not of the coding,
  /// also after its end; `http_too_large` (then `out` holds at most the limit). Give it parts of 64 KB or so: one call
  /// decodes all of it.
  [[nodiscard]] Result<void> feed(std::string_view in, std::string& out);

  /// After the last part: `http_encoding` when the stream is cut off. A body without any byte is whole in every coding.
  [[nodiscard]] Result<void> finish() const;

 private:
  explicit ContentDecoder(const DecoderLimits& limits) : limits_(limits) {}

  std::vector<std::unique_ptr<ContentCoding>> codings_;  // in the order they are undone
  std::vector<std::string> between_;                     // what each coding but the last decoded in this call
  DecoderLimits limits_;
  std::uint64_t passed_ = 0;  // bytes of a body in no coding
  bool fed_ = false;
};

}  // namespace peercore::wire::http
