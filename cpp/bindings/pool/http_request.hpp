#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "base/python_api.hpp"
#include "pool/http_peer.hpp"

namespace peercore::bindings {

/// The parts of a request as Python gives them; null where not given.
struct RequestArguments {
  PyObject* params = nullptr;   ///< list of (str, str), a dict of str to str or int, or a str
  PyObject* headers = nullptr;  ///< list of (str, str), or a dict of str to str
  std::string_view body = {};
  const char* body_type = nullptr;  ///< the default content type of `body`; null if none is given
  bool key_allows_resend = false;   ///< an Idempotency-Key among `headers` makes the request idempotent
  bool upload = false;
  bool redirected = false;        ///< the path is a whole target, quoted already: the peer's prefix does not apply
  std::int64_t length = -1;       ///< of an upload; -1: not known
  bool add_peer_headers = false;  ///< add the headers of `HttpPeer::defaults`

  /// The peer, the method and the path alone describe the request.
  [[nodiscard]] bool is_plain() const noexcept {
    const auto absent = [](PyObject* given) { return given == nullptr || given == Py_None; };
    return add_peer_headers && absent(params) && absent(headers) && body_type == nullptr && !upload && !redirected;
  }
};

/// Views a str as UTF-8, for as long as it lives. False, with no error set, for another object or a lone surrogate.
[[nodiscard]] bool view_text(PyObject* object, std::string_view& text);

/// The outcome of `build_request`.
enum class Built {
  ready,
  unusual,  ///< not for the native path; nothing is set
  failed,   ///< a Python error is set
};

/// Builds a request; the `body` stays where it is (`HttpRequest::body`). `target`: the request target as sent.
[[nodiscard]] Built build_request(HttpPeer& peer, std::string_view method, PyObject* path,
                                  const RequestArguments& arguments, net::HttpRequest& request, std::string& target);

}  // namespace peercore::bindings
