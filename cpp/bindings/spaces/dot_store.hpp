#pragma once

#include "base/bindings.hpp"

namespace peercore::bindings {

void register_dot_store(pybind11::module_& module);

}  // namespace peercore::bindings
