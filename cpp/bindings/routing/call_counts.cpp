#include "routing/call_counts.hpp"

#include <cstddef>

#include "base/native_type.hpp"
#include "routing/send.hpp"

namespace peercore::bindings {
namespace {

template <auto Change>
PyObject* change_counts(PyObject* object, PyObject* /*unused*/) {
  return (as_call_counts(object).*Change)() ? Py_NewRef(Py_None) : nullptr;
}

// _core.pyi describes them.
PyMethodDef methods[] = {{"note_response", change_counts<&CallCountsObject::note_response>, METH_NOARGS, nullptr},
                         {"end_replied", change_counts<&CallCountsObject::end_replied>, METH_NOARGS, nullptr}};

PyMemberDef members[] = {{"active", T_LONGLONG, offsetof(CallCountsObject, active), 0, nullptr},
                         {"replied", T_LONGLONG, offsetof(CallCountsObject, replied), READONLY, nullptr},
                         {"failures_in_a_row", T_LONGLONG, offsetof(CallCountsObject, failures_in_a_row), 0, nullptr},
                         {"responded_at", T_DOUBLE, offsetof(CallCountsObject, responded_at), READONLY, nullptr}};

}  // namespace

bool CallCountsObject::note_response() noexcept {
  failures_in_a_row = 0;
  responded_at = router_time();
  return PyErr_Occurred() == nullptr;
}

bool CallCountsObject::end_replied() noexcept {
  --active;
  ++replied;
  return note_response();
}

bool register_call_counts(PyObject* module) {
  return add_type<CallCountsObject>(module, {.name = "peercore._core.CallCounts",
                                             .doc = "Native base of CallCounts.",
                                             .create = new_object<CallCountsObject>,
                                             .methods = methods,
                                             .members = members});
}

}  // namespace peercore::bindings
