#pragma once

#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "peercore/base/result.hpp"
#include "peercore/wire/http/url.hpp"

namespace peercore::wire::http {

/// A parameter of the query, not encoded: UTF-8.
using QueryParameter = std::pair<std::string, std::string>;

/// The target of a request (RFC 9112 §3.2.1): `url.prefix + path`, quoted as aiohttp (through yarl's `URL(text)` and
/// `extend_query`) sends it. A slash is inserted before a path that begins with none of `/`, `?`, `#`. Characters that
/// may not stand in a URL are percent-encoded as UTF-8, valid escapes stay (unreserved characters are decoded, digits
/// upper case), a stray `%` becomes `%25`, `.` and `..` segments are resolved, a fragment is dropped, the parameters
/// come after a query that is there. Errors: `request_refused` for a path with CR, LF or tab, which yarl drops
/// silently.
[[nodiscard]] Result<std::string> request_target(const Url& url, std::string_view path,
                                                 std::span<const QueryParameter> parameters = {});

/// The same with a query that is written out, as in `params="a=1&b=2"`: quoted, but a `%` in it is data.
[[nodiscard]] Result<std::string> request_target(const Url& url, std::string_view path, std::string_view query);

/// The target of a POST to a registered URL. `base` is that URL's path and query, and `path` is appended to its path.
/// A query in `path` comes last, and fragments are dropped.
///
/// Only spaces, control characters and bytes beyond ASCII are percent-encoded. All else stays as it is written, because
/// a signature in the URL may cover it. The result always begins with a slash, so no `path` can change the host.
[[nodiscard]] std::string post_target(std::string_view base, std::string_view path);

/// Where a redirect leads.
struct Redirect {
  Url url;             ///< with an empty prefix, and only the location's own userinfo
  std::string target;  ///< for the request line
};

/// Resolves a Location field against its request (RFC 3986 §5.2; `target` as sent to `base`).
/// `http_malformed` when it is not a URL of http or https. Whether another origin may be told the caller's
/// credentials is for the caller to decide: `Url::same_origin`.
[[nodiscard]] Result<Redirect> resolve_redirect(const Url& base, std::string_view target, std::string_view location);

}  // namespace peercore::wire::http
