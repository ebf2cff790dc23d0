#pragma once

#include "base/bindings.hpp"

namespace peercore::bindings {

/// What a `tls://` listener without a certificate presents, with its key, in PEM: Python's `ssl` cannot make one.
[[nodiscard]] pybind11::bytes ephemeral_certificate();

}  // namespace peercore::bindings
