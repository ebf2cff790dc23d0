#pragma once

#include <memory>

#include "base/bindings.hpp"
#include "peercore/net/tls_buffers.hpp"
#include "peercore/net/tls_codec.hpp"

namespace peercore::bindings {

/// TLS by a caller's `ssl.SSLContext`. `connection`: returns a peercore.pool.tls.ContextConnection for a server name.
/// Thread safety: the GIL, which Python's ssl module releases in every operation; `buffers.in_callback` is set then.
[[nodiscard]] std::unique_ptr<net::TlsCodec> make_context_codec(pybind11::object connection, std::string server_name,
                                                                net::TlsBuffers& buffers);

}  // namespace peercore::bindings
