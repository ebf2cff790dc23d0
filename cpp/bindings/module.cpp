#include "base/bindings.hpp"
#include "base/registration.hpp"
#include "crypto/sealing.hpp"
#include "dht/routing.hpp"
#include "members/membership.hpp"
#include "spaces/dot_store.hpp"

namespace pc = peercore::bindings;

PYBIND11_MODULE(_core, module) {
  module.doc() = "Native core of peercore. Use the public modules under peercore.services instead.";
  module.attr("__version__") = PEERCORE_VERSION;
  if (!pc::register_raw(module.ptr())) {
    throw pybind11::error_already_set();
  }
  pc::register_runtime(module);
  pc::register_url(module);
  pc::register_certificates(module);
  pc::register_queue_messages(module);
  pc::register_queue_engine(module);
  pc::register_database_guard(module);
  pc::register_identity(module);
  pc::register_sealing(module);
  pc::register_entry_table(module);
  pc::register_loop_io(module);
  pc::register_http_peer(module);
  pc::register_breaker_state(module);
  pc::register_schedule(module);
  pc::register_websocket_handshake(module);
  pc::register_multi_hop(module);
  pc::register_node(module);
  pc::register_dht(module);
  pc::register_dht_routing(module);
  pc::register_membership(module);
  pc::register_dot_store(module);
  pc::register_entry_verifier(module);
  pc::add_agent_store_methods();
  pc::add_websocket_methods();
  pc::refuse_pickling(module);
}
