#include "routing/routing_result.hpp"

#include <cstddef>

#include "base/registration.hpp"
#include "peercore/base/clock.hpp"

namespace peercore::bindings {
namespace {

PyTypeObject* type_ = nullptr;        // the dataclass
PyObject* from_timestamp_ = nullptr;  // float -> datetime

constexpr std::array<const char*, kResultFields> kNames = {"success",           "message_id", "recipients",
                                                           "failed_recipients", "timestamp",  "errors"};
std::array<std::uint8_t, kResultFields> numbers_ = {field_success,           field_message_id, field_recipients,
                                                    field_failed_recipients, field_timestamp,  field_errors};
// These two are always set, so they are plain members, which the interpreter reads without a call.
constexpr Py_ssize_t kSuccessOffset = offsetof(RoutingResultObject, values);
constexpr Py_ssize_t kMessageIdOffset = kSuccessOffset + static_cast<Py_ssize_t>(sizeof(PyObject*));
static_assert(field_success == 0 && field_message_id == 1);

// A field of a successful direct send, on first access.
PyObject* make_field(const RoutingResultObject& self, std::uint8_t field) {
  if (self.send.peer == nullptr) {
    PyErr_SetString(PyExc_AttributeError, kNames[field]);
    return nullptr;
  }
  if (field != field_timestamp) {
    return field == field_recipients ? Py_BuildValue("[O]", self.send.peer) : PyList_New(0);
  }
  const Seconds time = std::chrono::floor<std::chrono::microseconds>(self.completed_at);  // as datetime.now() does
  return PyObject_CallFunction(from_timestamp_, "d", time.count());
}

PyObject* get_field(PyObject* object, void* closure) {
  RoutingResultObject& self = *as_result(object);
  const std::uint8_t field = *static_cast<const std::uint8_t*>(closure);
  PyObject*& value = self.values[field];
  if (value == nullptr) {
    value = make_field(self, field);
  }
  return Py_XNewRef(value);
}

int set_field(PyObject* object, PyObject* value, void* closure) {
  const std::uint8_t field = *static_cast<const std::uint8_t*>(closure);
  if (value == nullptr) {
    PyErr_Format(PyExc_AttributeError, "the field %s cannot be deleted", kNames[field]);
    return -1;
  }
  Py_XSETREF(as_result(object)->values[field], Py_NewRef(value));
  return 0;
}

PyMemberDef members[] = {
    {kNames[field_success], T_OBJECT_EX, kSuccessOffset, 0, "bool: whether at least one recipient has the message."},
    {kNames[field_message_id], T_OBJECT_EX, kMessageIdOffset, 0, "str: the message's id."}};

PyGetSetDef getters[] = {{kNames[2], get_field, set_field, "list of str: peers that have the message.", &numbers_[2]},
                         {kNames[3], get_field, set_field, "list of str: peers that were not reached.", &numbers_[3]},
                         {kNames[4], get_field, set_field, "datetime, UTC: when the send ended.", &numbers_[4]},
                         {kNames[5], get_field, set_field, "list of str: what went wrong.", &numbers_[5]}};

PyObject* bind(PyObject* /*module*/, PyObject* args) {
  PyObject *type = nullptr, *from_timestamp = nullptr;
  if (PyArg_ParseTuple(args, "O!O:_bind_routing_result", &PyType_Type, &type, &from_timestamp) == 0) {
    return nullptr;
  }
  type_ = reinterpret_cast<PyTypeObject*>(Py_NewRef(type));
  from_timestamp_ = Py_NewRef(from_timestamp);
  Py_RETURN_NONE;
}

PyMethodDef functions[] = {{"_bind_routing_result", bind, METH_VARARGS, "Called once, with the dataclass."},
                           {nullptr, nullptr, 0, nullptr}};

}  // namespace

Ref new_result(Ref message_id, PyObject* peer) {
  Ref object = Ref::steal(type_->tp_alloc(type_, 0));
  if (object) {
    as_result(object.get())->values[field_message_id] = message_id.release();
    as_result(object.get())->send.peer = Py_NewRef(peer);
  }
  return object;
}

bool complete_result(PyObject* result, PyObject* outcome) {
  RoutingResultObject& self = *as_result(result);
  bool success = outcome == Py_True;
  if (!success) {
    PyObject *recipients = nullptr, *failed = nullptr, *errors = nullptr;
    if (PyArg_ParseTuple(outcome, "O!OO", &PyList_Type, &recipients, &failed, &errors) == 0) {
      return false;
    }
    success = PyList_GET_SIZE(recipients) != 0;
    Py_XSETREF(self.values[field_recipients], Py_NewRef(recipients));
    Py_XSETREF(self.values[field_failed_recipients], Py_NewRef(failed));
    Py_XSETREF(self.values[field_errors], Py_NewRef(errors));
  }
  self.completed_at = SystemClock::exact_wall();
  Py_XSETREF(self.values[field_success], PyBool_FromLong(success));
  return true;
}

bool init_routing_result(PyObject* module) {
  return add_type<RoutingResultObject>(
             module, {.name = "peercore._core.RoutingResult", .members = members, .getters = getters}) &&
         set_descriptors_aside(module, "ROUTING_RESULT_FIELDS", python_type<RoutingResultObject>, kNames) &&
         PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
