#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/wire/http/field.hpp"

namespace peercore::wire::http {

/// How the body of a request is delimited.
enum class Framing : std::uint8_t {
  none,     ///< no body and no field about it: GET, HEAD, DELETE …
  length,   ///< Content-Length, also 0 for a POST without a body
  chunked,  ///< Transfer-Encoding: chunked; `append_chunk` for every part, `append_last_chunk` at the end
};

/// Appends request line and fields with the empty line after them, HTTP/1.1 (RFC 9112 §3, §5). Nothing is appended when
/// it fails. Errors: `request_refused`, naming what may not be sent. It takes only
///   - a method that is a token, a target of visible ASCII that begins with `/` (or is `*`);
///   - fields whose names are tokens and whose values hold no control character: no line break gets through;
///   - from the caller at most one Host (sent instead of `host`), one Content-Length that is equal to `length`, one
///     `Transfer-Encoding: chunked` with `Framing::chunked`; Connection as a list of tokens, sent as it is.
/// Host is the first field, the one about the body the last unless the caller gave it; the caller's order is kept.
///
/// For a forward proxy, pass `Url::origin` as `origin`. It comes before the target (absolute form, RFC 9112 §3.2.2).
[[nodiscard]] Result<void> append_request_head(std::string& out, std::string_view method, std::string_view target,
                                               std::string_view host, std::span<const Header> headers, Framing framing,
                                               std::uint64_t length = 0, std::string_view origin = {});

/// A whole CONNECT request (RFC 9110 §9.3.6) for the "host:port" of a parsed URL. `authorization` is the value of
/// Proxy-Authorization, or empty. Precondition: none has a control character.
[[nodiscard]] std::string connect_request(std::string_view authority, std::string_view user_agent,
                                          std::string_view authorization);

/// Appends one chunk. Empty data appends nothing: an empty chunk would end the body.
void append_chunk(std::string& out, std::string_view data);

/// What comes before the data of a chunk of `size` bytes (> 0), for callers that send the data from where it lies; CRLF
/// follows the data.
void append_chunk_line(std::string& out, std::uint64_t size);

/// Ends a chunked body, without trailers.
void append_last_chunk(std::string& out);

}  // namespace peercore::wire::http
