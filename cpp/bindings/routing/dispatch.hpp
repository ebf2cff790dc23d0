#pragma once

namespace peercore::bindings {

/// Adds the router's native operations for `call` and `_anycast`. Called once.
void add_dispatch_operations();

}  // namespace peercore::bindings
