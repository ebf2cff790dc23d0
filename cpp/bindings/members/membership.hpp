#pragma once

#include "base/bindings.hpp"

namespace peercore::bindings {

void register_membership(pybind11::module_& module);

}  // namespace peercore::bindings
