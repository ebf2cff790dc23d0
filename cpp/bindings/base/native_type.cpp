#include "base/native_type.hpp"

#include <algorithm>

namespace peercore::bindings {
namespace {

// Returns a copy that ends with a sentinel. It is never freed, because the type points into it.
template <class Entry>
Entry* permanent_table(std::span<const Entry> entries) {
  auto* const table = new Entry[entries.size() + 1]{};
  std::ranges::copy(entries, table);
  return table;
}

}  // namespace

PyTypeObject* create_type(TypeSpec spec, int size, Py_ssize_t dict_offset, Py_ssize_t weak_offset) {
  std::vector<PyMemberDef> members(spec.members.begin(), spec.members.end());
  std::vector<PyGetSetDef> getters(spec.getters.begin(), spec.getters.end());
  if (dict_offset != 0) {
    members.push_back({"__dictoffset__", T_PYSSIZET, dict_offset, READONLY, nullptr});
    getters.push_back({"__dict__", PyObject_GenericGetDict, PyObject_GenericSetDict, nullptr, nullptr});
  }
  if (weak_offset != 0) {
    members.push_back({"__weaklistoffset__", T_PYSSIZET, weak_offset, READONLY, nullptr});
  }
  members.push_back({});
  spec.slots.push_back({Py_tp_members, members.data()});  // CPython copies this table
  spec.slots.push_back({Py_tp_getset, permanent_table<PyGetSetDef>(getters)});
  spec.slots.push_back({Py_tp_methods, permanent_table(spec.methods)});
  spec.slots.push_back({Py_tp_doc, const_cast<char*>(spec.doc)});
  if (spec.create != nullptr) {
    spec.slots.push_back({Py_tp_new, slot(spec.create)});
  }
  spec.slots.push_back({});
  constexpr unsigned int kCommonFlags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC;
  PyType_Spec complete{spec.name, size, 0, kCommonFlags | spec.flags, spec.slots.data()};
  return reinterpret_cast<PyTypeObject*>(PyType_FromSpec(&complete));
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

}  // namespace peercore::bindings
