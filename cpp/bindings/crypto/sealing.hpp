#pragma once

#include "base/bindings.hpp"

namespace peercore::bindings {

void register_sealing(pybind11::module_& module);

}  // namespace peercore::bindings
