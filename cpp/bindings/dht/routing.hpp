#pragma once

#include "base/bindings.hpp"

namespace peercore::bindings {

/// The routing table and the lookup alone, for nodes whose wire is served in Python.
void register_dht_routing(pybind11::module_& module);

}  // namespace peercore::bindings
