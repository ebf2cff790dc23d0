#pragma once

#include <array>
#include <memory>

#include "base/python_api.hpp"
#include "pool/http_peer.hpp"

namespace peercore::bindings {

/// peercore._core.PublishedPeer: one registration of a peer, as the fast path needs it. It never changes, so a request
/// keeps what it began with when the peer is registered again. Python passes and reads its fields by name.
struct PublishedPeer {
  PyObject_HEAD
  PyObject* native;        ///< the HttpPeer
  PyObject* peer;          ///< Python's `Peer`; only Python reads it, to continue a request
  PyObject* registration;  ///< likewise
  PyObject* config;        ///< read for each request, because callers change it in place
  PyObject* breaker;
  PyObject* metrics;
  PyObject* base_target;     ///< the URL's path and query, as they were written
  bool has_query;            ///< no path can be appended to the URL, so only `_post_once` can use it
  bool may_have_no_attempt;  ///< a `max_retries` below 1 fails each request, as in v1.2

  const std::shared_ptr<HttpPeer>* http;  ///< inside `native`

  auto references() noexcept {
    return std::array{&native, &peer, &registration, &config, &breaker, &metrics, &base_target};
  }
  void clear() const {}  // like a tuple it needs none: every cycle also passes through a mutable object
};

/// Null for any other object.
[[nodiscard]] PublishedPeer* published_peer_of(PyObject* object) noexcept;

}  // namespace peercore::bindings
