#pragma once

#include <array>
#include <cstdint>

#include "base/native_method.hpp"
#include "base/python_api.hpp"
#include "peercore/pool/circuit_breaker.hpp"

namespace peercore::bindings {

/// A call of one of `PooledConnectionManager`'s native methods, on the fast path. Its exchange owns it.
struct PoolCall {
  /// What the method returns. Python's `CallKind` has the same names.
  enum class Kind : std::uint8_t {
    body,         ///< `request`, `get`, `post` and `submit`
    full,         ///< `request_full`
    single_post,  ///< `_post_once`, which goes to the `post_target` of its `path`
    json_post,    ///< `_post_json`, likewise. If it was given bytes, it returns the body as bytes.
  };

  /// Whether such a call goes to a `post_target`. It carries a job or a webhook, so it never shares cookies.
  [[nodiscard]] static bool has_whole_target(Kind kind) noexcept {
    return kind == Kind::single_post || kind == Kind::json_post;
  }

  Kind kind = Kind::body;
  bool read_response = true;  ///< false: it returns an open response in place of the body
  bool raise_for_status = false;
  bool allow_redirects = true;
  double cut_after_s = 0.0;         ///< the peer's `total_timeout`, if that limits the body of an open response
  const char* body_type = nullptr;  ///< the content type that the body implies; null without a body
  pool::Permit permit;              ///< from the peer's circuit breaker
  Ref manager;
  Ref published;  ///< a PublishedPeer
  Ref span;       ///< null without tracing, and once it has ended or Python has taken it over

  // The arguments, since Python may have to continue.
  Ref method;
  Ref path;
  Ref keywords;  ///< a dict, or null
  Ref headers;   ///< a copy, or null; it replaces that in `keywords`
  Ref params;    ///< likewise

  [[nodiscard]] auto references() const noexcept {
    return std::array{manager.get(), published.get(), span.get(),    method.get(),
                      path.get(),    keywords.get(),  headers.get(), params.get()};
  }
};

/// How an exchange with a `call` ends once its response has arrived: `returned`, `raised`, or `delegate` when
/// Python has to take over (`continue_call`).
[[nodiscard]] Step finish_call(PyObject* exchange, PyObject** result);
/// The coroutine that continues a call where the fast path ends. New reference, or null with an error set.
[[nodiscard]] PyObject* continue_call(PyObject* exchange);
/// Frees the call's permit and ends its span, unless it was finished or continued. A Python error that is set stays.
void abandon_call(PoolCall& call) noexcept;

/// Called once, before the functions above.
void intern_pool_call();

}  // namespace peercore::bindings
