#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/wire/http/field.hpp"

namespace peercore::wire::http {

/// Limits on one response. Exceeding one is `Errc::http_too_large`.
struct ParserLimits {
  /// Bytes of the status line and the fields with their line ends, final CRLF included; at most 4 GB. Room for what
  /// aiohttp takes: 128 fields of 8 KB. Each interim (1xx) response has as much, and so have the trailers.
  std::size_t head_bytes = std::size_t{1100} << 10U;

  /// Header fields of one head, and lines of the trailers. Frameworks send 5 to 30.
  std::size_t headers = 200;

  /// Bytes of the line before a chunk: its size, extensions and line end.
  std::size_t chunk_line_bytes = std::size_t{16} << 10U;

  /// Interim responses (100, 102, 103) before the final one: hours of one `102 Processing` a second.
  std::size_t informational = 10'000;

  /// Bytes of the body as sent, before decoding. Responses are held in memory: 64 MB is more than any JSON
  /// service sends, and a caller who streams a download sets it higher. Chunk extensions may add as much again.
  std::uint64_t body_bytes = std::uint64_t{64} << 20U;
};

/// The status line and fields. All views point into the bytes that `ResponseParser::next` was given, or into the
/// parser: valid until those bytes change or the parser starts on the next response.
struct ResponseHead {
  int status = 0;                   ///< three digits; of 100 to 199 only 101
  int minor_version = 1;            ///< 1 for HTTP/1.1, else 0
  std::string_view reason;          ///< may be empty
  std::span<const Header> headers;  ///< in order, unfolded and trimmed; in memory they are lines ending in CRLF

  // The first field of each name, or nothing. `content_encoding` is the whole list when it came in several fields.
  std::string_view content_type;
  std::string_view content_encoding;
  std::string_view location;
  std::string_view retry_after;
  std::string_view upgrade;

  std::optional<std::uint64_t> content_length;  ///< as sent, also for HEAD; says nothing about a body then
  bool chunked = false;
  /// Whether the connection may be reused after this response (RFC 9112 §9.3): not for a body that ends with
  /// the connection, not after `Connection: close` or 101, not for HTTP/1.0 unless it says keep-alive, not where the
  /// end of the response is open to doubt, which a chunk may still show.
  bool keep_alive = false;
  bool says_keep_alive = false;  ///< a Connection field lists keep-alive, which HTTP/1.1 does not require

  /// The first field of this name, in any case of letters; nothing (with a null `data()`) when there is none.
  [[nodiscard]] std::string_view find(std::string_view name) const noexcept;
  /// All fields as lines, with CRLF between them.
  [[nodiscard]] std::string_view field_lines() const noexcept {
    if (headers.empty()) {
      return {};
    }
    const std::string_view last = headers.back().value;
    return {headers.front().name.data(), last.data() + last.size()};
  }
};

/// Reads HTTP/1.x responses in sequence from bytes that the caller received (RFC 9112), as leniently as
/// aiohttp's client. Where the server may have meant a response to end elsewhere, the connection is not kept, since
/// that is how a response ends up with the wrong request.
///
/// Use: `expect()` before every response; then `next()` with all unconsumed bytes, drop `consumed` bytes,
/// act on the event, again until `complete` or `need_more`. Bytes after `complete` are not looked at: what to do with
/// unsolicited bytes is the caller's decision.
///
/// Not thread-safe. Holds no bytes, only offsets into the head that is being read: until `head` came, the bytes not
/// consumed must be given again, with more behind them (at any address). Allocates only while its field list grows.
/// After an error every call returns that error until `expect()`; the connection must not be used again.
///
/// Accepted: empty lines before the status line, a status without a reason, HTTP/0.9 and HTTP/2.0 as versions, LF for
/// CRLF, folded lines, spaces before a colon or after a chunk size, any transfer coding.
/// Refused: NUL and bare CR in a field, a repeated Content-Length, Content-Length beside Transfer-Encoding.
class ResponseParser {
 public:
  enum class Event : std::uint8_t {
    need_more,  ///< more input is needed; `consumed` may still be > 0 (an interim response, a chunk line)
    head,       ///< `head()` is there
    data,       ///< `data` is the next part of the body, never empty
    complete,   ///< the response is over; comes once after its head, with no data
  };
  struct Step {
    Event event = Event::need_more;
    std::size_t consumed = 0;  ///< bytes of the input that were consumed; `data` lies within them
    std::string_view data{};
  };

  explicit ResponseParser(const ParserLimits& limits = {});

  /// Before every response. `head_request`: it responds to a HEAD, so it has no body whatever its fields say.
  void expect(bool head_request) noexcept;

  /// From the next response on, `ParserLimits::body_bytes`: one that is read as a stream needs no bound.
  void limit_body(std::uint64_t bytes) noexcept { limits_.body_bytes = bytes; }

  /// The next event. Errors: `http_malformed`, `http_too_large`. Interim responses (1xx but 101) are skipped.
  [[nodiscard]] Result<Step> next(std::string_view input);

  /// The peer closed the connection: `complete` when that is how this body ends, or when the response was complete
  /// already; else `connection_lost`, after which `started()` tells whether a part of a response had come.
  [[nodiscard]] Result<Step> end_of_stream();

  /// Valid from the event `head` on; see ResponseHead about how long its views are.
  [[nodiscard]] const ResponseHead& head() const noexcept { return head_; }

  /// Whether any byte arrived since `expect()`, of an interim response too. A request whose response has not started
  /// when a kept connection dies was most likely never read.
  [[nodiscard]] bool started() const noexcept { return started_; }

  /// Bytes of the body that came so far, as sent, without what chunking adds.
  [[nodiscard]] std::uint64_t body_received() const noexcept { return body_received_; }

  /// How many of the next bytes are certain to be body data: the rest of the Content-Length, or of the current chunk.
  [[nodiscard]] std::uint64_t data_ahead() const noexcept { return remaining_; }

 private:
  /// What the parser expects next. `expect` returns to the first state, and `failure_` stops the parser in any.
  enum class State : std::uint8_t {
    status_line,  ///< Then `fields`.
    fields,       ///< Then `status_line` after an interim response, or the state that `decide_framing` chooses.
    length,       ///< The `remaining_` bytes of a body with a Content-Length. Then `complete`.
    chunk_line,   ///< A chunk's size. Then `chunk_data`, or `trailers` if the size is 0.
    chunk_data,   ///< The `remaining_` bytes of a chunk. Then `chunk_end`.
    chunk_end,    ///< The line end after a chunk. Then `chunk_line`.
    trailers,     ///< Lines up to an empty one. Then `complete`.
    until_close,  ///< Any bytes. `end_of_stream` leads to `complete`.
    complete,
  };
  enum class Line : std::uint8_t { whole, partial, failed };
  struct Field {
    std::uint32_t name_at, name_size, value_at, value_size;
  };

  void reset_head() noexcept;
  bool fail(Errc code, std::string_view what);
  [[nodiscard]] Line read_line(std::string_view input, std::size_t& at, std::size_t limit, std::string_view& line,
                               const char* too_long);

  bool read_head(std::string_view input, Step& done);
  Line read_head_lines(std::string_view input);
  bool read_status_line(std::string_view line, std::size_t at);
  bool read_field(std::string_view line, std::size_t at);
  std::string_view rewrite_fields(std::string_view input);
  bool interpret_head(std::string_view input);
  bool interpret_field(const Header& header);
  bool read_content_length(std::string_view value);
  void read_transfer_encoding(std::string_view value);
  void read_content_encoding(std::string_view value);
  [[nodiscard]] bool informational() const noexcept;
  bool skip_informational();
  bool decide_framing();
  bool read_length(std::string_view input, Step& done);
  bool read_until_close(std::string_view input, Step& done);
  bool read_chunked(std::string_view input, Step& done);
  Line read_chunk_line(std::string_view input, std::size_t& at);
  bool read_chunk_size(std::string_view line);
  Line read_chunk_end(std::string_view input, std::size_t& at);
  Line read_trailer(std::string_view input, std::size_t& at);

  ParserLimits limits_;
  State state_ = State::status_line;
  bool head_request_ = false;
  bool doubtful_end_ = false;  // the server may mean this response to end elsewhere
  bool started_ = false;

  // The head being read: where its next line begins, how much of that was looked through for a line end.
  std::size_t line_at_ = 0;
  std::size_t scanned_ = 0;
  std::size_t informational_ = 0;
  std::size_t reason_at_ = 0;
  std::size_t reason_size_ = 0;
  bool irregular_ = false;  // the fields are not one to a line that ends with CRLF
  std::string rewritten_;   // the same fields in that form
  std::vector<Field> fields_;
  std::vector<Header> headers_;
  ResponseHead head_;
  bool close_ = false;  // a Connection field said so
  bool has_transfer_encoding_ = false;
  std::string joined_encoding_;

  std::uint64_t body_received_ = 0;
  std::uint64_t remaining_ = 0;  // of the body, or of the chunk
  std::uint64_t extension_bytes_ = 0;
  std::size_t trailers_ = 0;
  std::size_t trailer_bytes_ = 0;
  std::optional<Error> failure_;
};

}  // namespace peercore::wire::http
