#pragma once

#include <memory>
#include <string>

#include "base/bindings.hpp"
#include "pool/http_peer.hpp"

namespace peercore::bindings {

/// The peer that Python's keywords describe (peercore.pool.peer.Peer). Throws pybind11::error_already_set.
[[nodiscard]] std::shared_ptr<HttpPeer> make_http_peer(const std::string& url, const pybind11::dict& options);

/// "http://host:port": the URL without its path.
[[nodiscard]] std::string origin_text(const wire::http::Url& url);

}  // namespace peercore::bindings
