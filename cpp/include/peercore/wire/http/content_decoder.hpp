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

  /// The largest size to which `feed` may grow `out`, including what the caller has not yet removed from it. This
  /// protects a streamed body, whose total size is unlimited: a few kilobytes could otherwise fill all memory in one
  /// call. It does not apply to an uncompressed body.
  std::uint64_t untaken_bytes = std::numeric_limits<std::uint64_t>::max();

  /// Largest window a zstd frame may ask for, as a power of two: 8 MB, what RFC 9659 allows for this coding. The memory
  /// is taken when the frame begins.
  int zstd_window_log = 23;

  /// Codings in one Content-Encoding. Two are rare; every one of them multiplies what a byte can become.
  std::size_t codings = 3;

  /// How much of a gzipped body may be held back until `finish`. Decoding it in one piece is several times as fast.
  /// Leave it at 0 if anybody needs the body's beginning before its end has arrived.
  std::size_t held_bytes = 0;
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
  /// After the last byte: appends what was held back. `http_encoding` when the stream is cut off.
  [[nodiscard]] virtual Result<void> finish(std::string& out) = 0;
};

/// Undoes the Content-Encoding of one body, part by part: gzip and x-gzip (RFC 1952), deflate (with zlib's header as
/// RFC 9110 has it, or without, as some servers send it), zstd (RFC 8878), and identity. Several codings are undone
/// in reverse order. A body may be several complete compressed streams in a row (gzip's "members", zstd's "frames"),
/// whose contents are concatenated.
///
/// A truncated body is an error. But like aiohttp, the decoder accepts gzip that:
/// - lacks its final checksum;
/// - ends exactly after a block that is not marked as the last, as when a server flushes but never closes its stream;
/// - has padding (CR, LF, space, tab or NUL) after a member, or one stray byte after the last.
///
/// Not thread-safe. Keeps no input but `held_bytes`; holds 40 KB per deflate coding, up to the window per zstd coding.
/// After an error it must not be used again.
class ContentDecoder {
 public:
  /// Whether `create` knows every coding in the list. A response in another coding can still be handed on undecoded.
  [[nodiscard]] static bool supports(std::string_view content_encoding) noexcept;

  /// For the value of a Content-Encoding field; an empty one is identity. Errors: `http_encoding` for a coding that is
  /// not known, `http_too_large` for too many, `out_of_memory`.
  [[nodiscard]] static Result<std::unique_ptr<ContentDecoder>> create(std::string_view content_encoding,
                                                                      const DecoderLimits& limits = {});

  /// Appends what `in` decodes to; may be nothing yet. Errors: `http_encoding` for bytes that are not of the coding,
  /// also after its end; `http_too_large` if a `DecoderLimits` value would be exceeded, and the excess is not
  /// appended. Give it parts of 64 KB or so, because one call decodes all of `in`.
  [[nodiscard]] Result<void> feed(std::string_view in, std::string& out);

  /// After the last part: appends what was held back, with the errors of `feed`. `http_encoding` when the stream is cut
  /// off. A body without any byte is whole in every coding.
  [[nodiscard]] Result<void> finish(std::string& out);

 private:
  explicit ContentDecoder(const DecoderLimits& limits) : limits_(limits) {}

  std::vector<std::unique_ptr<ContentCoding>> codings_;  // in the order they are undone
  std::vector<std::string> between_;                     // what each coding but the last decoded in this call
  DecoderLimits limits_;
  std::uint64_t passed_ = 0;  // bytes copied so far, if the body has no coding
  bool fed_ = false;          // whether any input has arrived; `finish` accepts an empty body
};

/// The first `max_bytes` that `body` decodes to. The body may be cut off. The result is empty if a coding is unknown,
/// or if the bytes are not of that coding. The rest is not decoded, however large it would become.
[[nodiscard]] std::string decode_prefix(std::string_view content_encoding, std::string_view body,
                                        std::size_t max_bytes);

}  // namespace peercore::wire::http
