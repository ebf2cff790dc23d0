#include "routing/routing_result.hpp"

#include <structmember.h>

#include <cstddef>

#include "base/registration.hpp"
#include "peercore/base/clock.hpp"

namespace peercore::bindings {
namespace {

PyTypeObject* base_type_ = nullptr;
PyTypeObject* type_ = nullptr;        // the dataclass
PyObject* from_timestamp_ = nullptr;  // float -> datetime
PyObject* send_failed_ = nullptr;     // v1.2's word for it

constexpr std::array<const char*, kResultFields> kNames = {"success",           "message_id", "recipients",
                                                           "failed_recipients", "timestamp",  "errors"};
std::array<std::uint8_t, kResultFields> numbers_ = {field_success,           field_message_id, field_recipients,
                                                    field_failed_recipients, field_timestamp,  field_errors};
// What is always there: the interpreter reads such members without a call.
constexpr Py_ssize_t kSuccessOffset = offsetof(RoutingResultObject, values);
constexpr Py_ssize_t kMessageIdOffset = kSuccessOffset + static_cast<Py_ssize_t>(sizeof(PyObject*));
static_assert(field_success == 0 && field_message_id == 1);

// [item] or [].
PyObject* list_of(PyObject* item) {
  PyObject* list = PyList_New(item != nullptr ? 1 : 0);
  if (list != nullptr && item != nullptr) {
    PyList_SET_ITEM(list, 0, Py_NewRef(item));
  }
  return list;
}

// What a field is that nobody has set or asked for.
PyObject* derived(const RoutingResultObject& self, std::uint8_t field) {
  if (self.peer == nullptr) {  // made by Python, which has not set it
    PyErr_SetString(PyExc_AttributeError, kNames[field]);
    return nullptr;
  }
  PyObject* peer = self.peer != Py_None ? self.peer : nullptr;
  switch (field) {
    case field_recipients:
      return list_of(self.arrived ? peer : nullptr);
    case field_failed_recipients:
      return list_of(self.arrived ? nullptr : peer);
    case field_errors:
      return list_of(self.arrived ? nullptr : send_failed_);
    default:
      break;
  }
  const Seconds made_at = std::chrono::floor<std::chrono::microseconds>(self.made_at);  // as datetime.now() does
  const Ref seconds = Ref::steal(PyFloat_FromDouble(made_at.count()));
  return seconds ? PyObject_CallOneArg(from_timestamp_, seconds.get()) : nullptr;
}

PyObject* get_field(PyObject* object, void* closure) {
  RoutingResultObject& self = *as_result(object);
  const std::uint8_t field = *static_cast<const std::uint8_t*>(closure);
  PyObject*& value = self.values[field];
  if (value == nullptr) {
    value = derived(self, field);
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

int traverse(PyObject* object, visitproc visit, void* arg) {
  const RoutingResultObject& self = *as_result(object);
  Py_VISIT(self.dict);
  for (PyObject* value : self.values) {
    Py_VISIT(value);
  }
  Py_VISIT(self.peer);
  Py_VISIT(Py_TYPE(object));
  return 0;
}

int clear(PyObject* object) {
  RoutingResultObject& self = *as_result(object);
  Py_CLEAR(self.dict);
#pragma GCC unroll 6
  for (PyObject*& value : self.values) {
    Py_CLEAR(value);
  }
  Py_CLEAR(self.peer);
  return 0;
}

// Most results live for a moment: their memory is kept for the next ones.
constexpr std::size_t kSpares = 16;
PyObject* first_spare_ = nullptr;  // the next one is its `peer`
std::size_t spare_count_ = 0;

// Whether it holds no more than it was made with: nobody has asked for a list or the time, or given it anything.
bool is_bare(const RoutingResultObject& self) noexcept {
  return !any_of(self.dict, self.weak_references, self.values[field_recipients], self.values[field_failed_recipients],
                 self.values[field_timestamp], self.values[field_errors]);
}

void dealloc(PyObject* object) {
  RoutingResultObject& self = *as_result(object);
  PyObject_GC_UnTrack(object);
  if (!is_bare(self)) [[unlikely]] {
    if (self.weak_references != nullptr) {
      PyObject_ClearWeakRefs(object);
    }
    static_cast<void>(clear(object));
  }
  Py_CLEAR(self.values[field_success]);
  Py_CLEAR(self.values[field_message_id]);
  Py_CLEAR(self.peer);
  PyTypeObject* type = Py_TYPE(object);
  if (type == type_ && spare_count_ < kSpares) [[likely]] {
    self.peer = std::exchange(first_spare_, object);  // it keeps its reference to the type
    ++spare_count_;
    return;
  }
  type->tp_free(object);
  Py_DECREF(type);
}

PyObject* allocate() {
  if (spare_count_ == 0) [[unlikely]] {
    return type_->tp_alloc(type_, 0);
  }
  PyObject* object = first_spare_;
  first_spare_ = std::exchange(as_result(object)->peer, nullptr);
  --spare_count_;
  revive(object);
  PyObject_GC_Track(object);
  return object;
}

PyMemberDef members[] = {
    {"__dictoffset__", T_PYSSIZET, offsetof(RoutingResultObject, dict), READONLY, nullptr},
    {"__weaklistoffset__", T_PYSSIZET, offsetof(RoutingResultObject, weak_references), READONLY, nullptr},
    {kNames[field_success], T_OBJECT_EX, kSuccessOffset, 0, "bool: whether anybody got it."},
    {kNames[field_message_id], T_OBJECT_EX, kMessageIdOffset, 0, "str: the message's id."},
    {nullptr, 0, 0, 0, nullptr}};

PyGetSetDef getters[] = {
    {kNames[2], get_field, set_field, "list of str: who got it.", &numbers_[2]},
    {kNames[3], get_field, set_field, "list of str: who should have.", &numbers_[3]},
    {kNames[4], get_field, set_field, "datetime, UTC: when it was sent, or its answer came.", &numbers_[4]},
    {kNames[5], get_field, set_field, "list of str: why not.", &numbers_[5]},
    {"__dict__", PyObject_GenericGetDict, PyObject_GenericSetDict, nullptr, nullptr},
    {nullptr, nullptr, nullptr, nullptr, nullptr}};

PyType_Slot slots[] = {{Py_tp_dealloc, slot(dealloc)}, {Py_tp_traverse, slot(traverse)}, {Py_tp_clear, slot(clear)},
                       {Py_tp_members, members},       {Py_tp_getset, getters},          {0, nullptr}};

PyType_Spec spec = {"peercore._core.RoutingResult", sizeof(RoutingResultObject), 0,
                    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots};

PyObject* bind(PyObject* /*module*/, PyObject* args) {
  PyObject *type = nullptr, *from_timestamp = nullptr;
  if (PyArg_ParseTuple(args, "O!O:_bind_routing_result", &PyType_Type, &type, &from_timestamp) == 0) {
    return nullptr;
  }
  type_ = reinterpret_cast<PyTypeObject*>(Py_NewRef(type));
  type_->tp_dealloc = dealloc;  // the class adds nothing that Python's own would have to clear
  from_timestamp_ = Py_NewRef(from_timestamp);
  Py_RETURN_NONE;
}

PyMethodDef functions[] = {{"_bind_routing_result", bind, METH_VARARGS, "Called once, with the dataclass."},
                           {nullptr, nullptr, 0, nullptr}};

}  // namespace

PyObject* new_result(Ref message_id, PyObject* peer, std::chrono::nanoseconds made_at) {
  PyObject* object = allocate();
  if (object != nullptr) {
    RoutingResultObject& self = *as_result(object);
    self.made_at = made_at;
    self.suspended_at = 0.0;
    self.recipients = Recipients::peer;
    self.values[field_message_id] = message_id.release();
    self.peer = Py_NewRef(peer);
  }
  return object;
}

void settle_result(PyObject* result, bool arrived, PyObject* reasons) {
  RoutingResultObject& self = *as_result(result);
  self.arrived = arrived;
  self.values[field_success] = Py_NewRef(arrived ? Py_True : Py_False);
  if (reasons != nullptr) {
    Py_XSETREF(self.values[field_errors], reasons);
  }
}

bool init_routing_result(PyObject* module) {
  send_failed_ = PyUnicode_InternFromString("Send failed");
  return add_type(module, spec, base_type_) &&
         set_descriptors_aside(module, "ROUTING_RESULT_FIELDS", base_type_, kNames) &&
         PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
