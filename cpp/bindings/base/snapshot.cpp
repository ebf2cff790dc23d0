#include "base/dict_items.hpp"
#include "base/python_api.hpp"
#include "base/registration.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

// Python's default recursion limit. CPython's own check allows as many levels as fit on the stack, and a payload that
// contains itself would be copied that many times.
constexpr int kMaxDepth = 1000;

PyObject* copy_of(PyObject* value, int depth);

PyObject* copy_dict(PyObject* value, int depth) {
  Ref copy = Ref::steal(PyDict_New());
  PyObject *key = nullptr, *item = nullptr;
  Py_ssize_t position = 0;
  while (copy && next_item(value, position, key, item)) {
    const Ref held_key = Ref::share(key);  // a copy that runs Python code may change the dict
    const Ref held_item = Ref::share(item);
    const Ref name = Ref::steal(copy_of(key, depth));
    const Ref copied = name ? Ref::steal(copy_of(item, depth)) : Ref();
    if (!copied || PyDict_SetItem(copy.get(), name.get(), copied.get()) < 0) {
      return nullptr;
    }
  }
  return copy.release();
}

PyObject* copy_list(PyObject* value, int depth) {
  Ref copy = Ref::steal(PyList_New(0));
  for (Py_ssize_t i = 0; copy && i < PyList_GET_SIZE(value); ++i) {
    const Ref item = Ref::share(PyList_GET_ITEM(value, i));
    const Ref copied = Ref::steal(copy_of(item.get(), depth));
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
PyObject* copy_of(PyObject* value, int depth) {
  if (value == Py_None || PyUnicode_CheckExact(value) || PyLong_CheckExact(value) || PyFloat_CheckExact(value) ||
      PyBool_Check(value) || PyBytes_CheckExact(value)) {
    return Py_NewRef(value);
  }
  const bool dict = PyDict_CheckExact(value);
  if (!dict && !PyList_CheckExact(value)) {
    return deep_copy(value);
  }
  if (depth == kMaxDepth) {
    PyErr_SetNone(PyExc_RecursionError);
    return nullptr;
  }
  if (Py_EnterRecursiveCall(" while copying a payload") != 0) {
    return nullptr;
  }
  PyObject* copy = dict ? copy_dict(value, depth + 1) : copy_list(value, depth + 1);
  Py_LeaveRecursiveCall();
  return copy;
}

PyObject* snapshot(PyObject* /*module*/, PyObject* value) {
  PyObject* copy = copy_of(value, 0);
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
