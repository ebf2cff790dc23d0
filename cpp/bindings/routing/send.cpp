#include "routing/send.hpp"

#include <cstddef>
#include <utility>

#include "base/native_type.hpp"
#include "routing/balancer.hpp"

namespace peercore::bindings {
namespace {

template <bool Succeeded>
PyObject* end_method(PyObject* object, PyObject* /*unused*/) {
  as_send(object).end(Succeeded);
  Py_RETURN_NONE;
}

// _core.pyi describes them.
PyMethodDef methods[] = {{"succeed", end_method<true>, METH_NOARGS, nullptr},
                         {"end", end_method<false>, METH_NOARGS, nullptr}};

PyMemberDef members[] = {{"capability", T_OBJECT_EX, offsetof(SendObject, capability), READONLY, nullptr},
                         {"agent", T_OBJECT_EX, offsetof(SendObject, agent), READONLY, nullptr},
                         {"endpoint", T_OBJECT_EX, offsetof(SendObject, endpoint), READONLY, nullptr},
                         {"number", T_ULONGLONG, offsetof(SendObject, number), READONLY, nullptr},
                         {"began_at", T_DOUBLE, offsetof(SendObject, began_at), READONLY, nullptr}};

}  // namespace

void SendObject::end(bool succeeded) noexcept {
  if (const Ref owner = Ref::steal(std::exchange(balancer, nullptr))) {
    end_counted_send(owner.get(), agent, succeeded);
  }
}

Ref new_send(const SendFields& fields) noexcept {
  SendObject* const send = new_untracked<SendObject>();
  if (send == nullptr) {
    return {};
  }
  send->balancer = Py_NewRef(fields.balancer);
  send->capability = Py_NewRef(fields.capability);
  send->agent = Py_NewRef(fields.agent);
  send->endpoint = Py_NewRef(fields.endpoint);
  send->number = fields.number;
  send->began_at = fields.began_at;
  PyObject_GC_Track(send);
  return Ref::steal(&send->ob_base);
}

double router_time() noexcept {
  static PyObject* const name = PyUnicode_InternFromString("monotonic");
  static PyObject* clock = nullptr;
  const bool has_clock = import_cached(clock, "peercore.base", "clock") != nullptr;
  const Ref now = Ref::steal(has_clock ? PyObject_CallMethodNoArgs(clock, name) : nullptr);
  return now ? PyFloat_AsDouble(now.get()) : -1.0;
}

bool register_send(PyObject* module) {
  return add_type<SendObject>(module, {.name = "peercore._core.Send",
                                       .doc = "One slot at one agent, until the send ends.",
                                       .flags = Py_TPFLAGS_DISALLOW_INSTANTIATION,
                                       .methods = methods,
                                       .members = members});
}

}  // namespace peercore::bindings
