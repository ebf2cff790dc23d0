#include "base/dict_items.hpp"
#include "base/python_api.hpp"
#include "base/registration.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

PyObject* copy_of(PyObject* value);

PyObject* copy_dict(PyObject* value) {
  Ref copy = Ref::steal(PyDict_New());
  PyObject *key = nullptr, *item = nullptr;
  Py_ssize_t position = 0;
  while (copy && next_item(value, position, key, item)) {
    const Ref held_key = Ref::share(key);  // a copy that runs Python code may change the dict
    const Ref held_item = Ref::share(item);
    const Ref name = Ref::steal(copy_of(key));
    const Ref copied = name ? Ref::steal(copy_of(item)) : Ref();
    if (!copied || PyDict_SetItem(copy.get(), name.get(), copied.get()) < 0) {
      return nullptr;
    }
  }
  return copy.release();
}

PyObject* copy_list(PyObject* value) {
  Ref copy = Ref::steal(PyList_New(0));
  for (Py_ssize_t i = 0; copy && i < PyList_GET_SIZE(value); ++i) {
    const Ref item = Ref::share(PyList_GET_ITEM(value, i));
    const Ref copied = Ref::steal(copy_of(item.get()));
    if (!copied || PyList_Append(copy.get(), copied.get()) < 0) {
      return nullptr;
    }
  }
  return copy.release();
}

PyObject* deep_copy(PyObject* value) {
  const Ref module = Ref::steal(PyImport_ImportModule("copy"));
  return module ? PyObject_CallMethod(module.get(), "deepcopy", "(O)", value) : nullptr;
}

// Plain containers are copied here; what is no plain value goes through copy.deepcopy, with whatever it does.
PyObject* copy_of(PyObject* value) {
  if (value == Py_None || PyUnicode_CheckExact(value) || PyLong_CheckExact(value) || PyFloat_CheckExact(value) ||
      PyBool_Check(value) || PyBytes_CheckExact(value)) {
    return Py_NewRef(value);
  }
  const bool dict = PyDict_CheckExact(value);
  if (!dict && !PyList_CheckExact(value)) {
    return deep_copy(value);
  }
  if (Py_EnterRecursiveCall(" while copying a payload") != 0) {
    return nullptr;
  }
  PyObject* copy = dict ? copy_dict(value) : copy_list(value);
  Py_LeaveRecursiveCall();
  return copy;
}

PyObject* snapshot(PyObject* /*module*/, PyObject* value) {
  PyObject* copy = copy_of(value);
  if (copy == nullptr) {
    report_depth_as_value_error();
  }
  return copy;
}

}  // namespace

bool register_snapshot(PyObject* module) {
  static std::array<PyMethodDef, 2> functions = {
      {{"snapshot", snapshot, METH_O,
        "snapshot(value): a deep copy: plain dicts, lists and scalars natively, anything else through copy.deepcopy."},
       {nullptr, nullptr, 0, nullptr}}};
  return PyModule_AddFunctions(module, functions.data()) == 0;
}

}  // namespace peercore::bindings
