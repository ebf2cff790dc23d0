#include "base/registration.hpp"

namespace peercore::bindings {

bool register_raw(PyObject* module) {
  return register_coroutine(module) && register_native_method(module) && register_snapshot(module) &&
         register_json(module) && register_cbor(module) && register_rate_limit_config(module) &&
         register_rate_limiter(module) && register_registry_entry(module) && register_distributed_registry(module) &&
         register_circuit_breaker(module) && register_loop_future(module) && register_wakeups(module) &&
         register_http_exchange(module) && register_published_peer(module) && register_http_pool(module) &&
         register_websocket(module) && register_balancer(module) && register_message_router(module) &&
         register_node_message(module) && register_agent_records(module) && register_agent_store(module);
}

}  // namespace peercore::bindings
