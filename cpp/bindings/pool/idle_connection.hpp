#pragma once

#include "base/bindings.hpp"
#include "peercore/net/idle_limit.hpp"

namespace peercore::bindings {

/// The limit that all HTTP pools of the process share. Guarded by the GIL.
[[nodiscard]] net::IdleLimit& process_idle_limit();

void register_idle_connection(pybind11::module_& module);

}  // namespace peercore::bindings
