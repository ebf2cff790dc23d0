#include "base/registration.hpp"

namespace peercore::bindings {

bool add_type(PyObject* module, PyType_Spec& spec, PyTypeObject*& type) {
  type = reinterpret_cast<PyTypeObject*>(PyType_FromSpec(&spec));
  return type != nullptr && PyModule_AddType(module, type) == 0;
}

bool set_descriptors_aside(PyObject* module, const char* attribute, PyTypeObject* type,
                           std::span<const char* const> fields) {
  const Ref descriptors = Ref::steal(PyDict_New());
  PyObject* object = reinterpret_cast<PyObject*>(type);
  for (const char* name : fields) {
    const Ref descriptor = descriptors ? Ref::steal(PyObject_GetAttrString(object, name)) : Ref();
    if (!descriptor || PyDict_SetItemString(descriptors.get(), name, descriptor.get()) < 0 ||
        PyObject_DelAttrString(object, name) < 0) {
      return false;
    }
  }
  return PyModule_AddObjectRef(module, attribute, descriptors.get()) == 0;
}

bool register_raw(PyObject* module) {
  return register_errors(module) && register_snapshot(module) && register_json(module) && register_cbor(module) &&
         register_rate_limit_config(module) && register_rate_limiter(module) && register_registry_entry(module) &&
         register_distributed_registry(module) && register_circuit_breaker(module) && register_loop_future(module) &&
         register_wakeups(module) && register_http_exchange(module) && register_http_pool(module) &&
         register_websocket(module) && register_message_router(module) && register_node_message(module) &&
         register_agent_records(module) && register_agent_store(module);
}

}  // namespace peercore::bindings
