#pragma once

#include <memory>

#include "base/python_api.hpp"
#include "pool/http_peer.hpp"

namespace peercore::bindings {

/// peercore._core.HttpPool: base of PooledConnectionManager, whose hot methods find the peers in it.
struct HttpPoolObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* weak_references;
  PyObject* natives;  // dict: peer id -> HttpPeer
};

/// peercore._core.HttpPeer: the connections to one peer, and whose they are.
struct HttpPeerObject {
  PyObject_HEAD
  PyObject* weak_references;
  PyObject* owner;    // peercore.pool.peer.Peer
  PyObject* config;   // PeerConnectionPool: its time-outs are read at every request
  PyObject* breaker;  // CircuitBreaker
  PyObject* metrics;  // ConnectionMetrics
  std::shared_ptr<HttpPeer>* peer;
  bool raise_for_status;
  bool ignores_cookies;  // Python need not see responses that set one
  bool has_cookies;      // Python has to see every request
  bool step_directly;    // whoever awaits an answer is stepped in the turn of the I/O that has it
  Seconds receive_spin;  // how long a lone request is waited for without giving the thread back
};

[[nodiscard]] PyTypeObject* http_pool_type() noexcept;
[[nodiscard]] PyTypeObject* http_peer_type() noexcept;
[[nodiscard]] inline HttpPeerObject* as_peer(PyObject* object) noexcept {
  return reinterpret_cast<HttpPeerObject*>(object);
}

/// What a request is made of, as Python gives it; null where not given.
struct RequestArguments {
  PyObject* params = nullptr;   ///< list of (str, str), a dict of str to str or int, or a str
  PyObject* headers = nullptr;  ///< list of (str, str), or a dict of str to str
  PyObject* json = nullptr;
  std::string_view body;
  bool has_body = false;
  bool upload = false;
  bool redirected = false;   ///< the path is a whole target, quoted already: the peer's prefix does not apply
  std::int64_t length = -1;  ///< of an upload; -1: not known

  /// Nothing is given that the request would have to say.
  [[nodiscard]] bool nothing() const noexcept {
    const auto absent = [](PyObject* given) { return given == nullptr || given == Py_None; };
    return absent(params) && absent(headers) && absent(json) && !has_body && !upload && !redirected;
  }
};

/// How reading arguments natively ended.
enum class Built {
  ready,
  unusual,  ///< not for the native path; nothing is set
  failed,   ///< a Python error is set
};

/// Builds a request; a given `body` stays where it is (`HttpRequest::body`). `target`: what stands in its first line.
[[nodiscard]] Built build_request(HttpPeer& peer, std::string_view method, PyObject* path,
                                  const RequestArguments& arguments, net::HttpRequest& request, std::string& target);

/// The peer id's HttpPeer in a pool (borrowed), or null; with a Python error set when the id is not hashable.
[[nodiscard]] HttpPeerObject* find_peer(PyObject* pool, PyObject* peer_id);

extern PyMethodDef http_peer_methods[];

}  // namespace peercore::bindings
