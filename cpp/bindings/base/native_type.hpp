// The life cycle of the types that are written on CPython's API, because a call through pybind11 takes four times as
// long. Such an `Object` is a struct that begins with PyObject_HEAD. It starts as zeroes, and no constructor or
// destructor runs. It declares those of the following members that it needs:
//
//   PyObject* dict              gives instances a `__dict__`
//   PyObject* weak_references   allows weak references
//   references()                returns the addresses of the other PyObject* fields that it owns, each perhaps null
//   bool init()                 fills in what `new_object` has allocated; false with a Python error set
//   int traverse(visit, arg)    shows the garbage collector the references that are not such fields
//   void clear()                breaks a cycle, in place of `clear_references`
//   void destroy()              frees its C++ state, before the fields are released
//
// A collection may start during `init`, which may also fail, so `traverse` and `destroy` must accept null fields.
#pragma once

#include <Python.h>
#include <structmember.h>

#include <array>
#include <cstddef>
#include <cstring>
#include <span>
#include <vector>

#include "base/errors.hpp"

namespace peercore::bindings {

/// The Python class of an `Object`. `add_type` sets it, for as long as the process lives.
template <class Object>
inline PyTypeObject* python_type = nullptr;

/// For objects that only C++ creates. The caller fills it in, and then calls PyObject_GC_Track. Null with a Python
/// error set.
template <class Object>
[[nodiscard]] Object* new_untracked() noexcept {
  Object* const self = PyObject_GC_New(Object, python_type<Object>);
  if (self != nullptr) {
    std::memset(reinterpret_cast<char*>(self) + sizeof(PyObject), 0, sizeof(Object) - sizeof(PyObject));
  }
  return self;
}

/// A `tp_new` that leaves the arguments to `__init__`. `type` may be a subclass.
template <class Object>
PyObject* new_object(PyTypeObject* type, PyObject* /*args*/, PyObject* /*kwargs*/) {
  Ref object = Ref::steal(type->tp_alloc(type, 0));
  auto* const self = reinterpret_cast<Object*>(object.get());
  bool ok = self != nullptr;
  if constexpr (requires { self->init(); }) {
    ok = ok && self->init();
  }
  return ok ? object.release() : nullptr;
}

template <class Object>
int traverse_object(PyObject* object, visitproc visit, void* arg) {
  [[maybe_unused]] auto& self = *reinterpret_cast<Object*>(object);
  Py_VISIT(Py_TYPE(object));
  if constexpr (requires { self.dict; }) {
    Py_VISIT(self.dict);
  }
  if constexpr (requires { self.references(); }) {
    for (PyObject** field : self.references()) {
      Py_VISIT(*field);
    }
  }
  if constexpr (requires { &Object::traverse; }) {
    return self.traverse(visit, arg);
  }
  return 0;
}

template <class Object>
void clear_references(Object& self) {
  if constexpr (requires { self.dict; }) {
    Py_CLEAR(self.dict);
  }
  if constexpr (requires { self.references(); }) {
    for (PyObject** field : self.references()) {
      Py_CLEAR(*field);
    }
  }
}

template <class Object>
int clear_object(PyObject* object) {
  auto& self = *reinterpret_cast<Object*>(object);
  if constexpr (requires { self.clear(); }) {
    self.clear();
  } else {
    clear_references(self);
  }
  return 0;
}

/// The first half of deallocation. The object's memory then goes to `free_object`, or to a free list.
template <class Object>
void destroy_object(PyObject* object) {
  auto& self = *reinterpret_cast<Object*>(object);
  PyObject_GC_UnTrack(object);
  if constexpr (requires { self.weak_references; }) {
    if (self.weak_references != nullptr) {
      PyObject_ClearWeakRefs(object);
    }
  }
  if constexpr (requires { self.destroy(); }) {
    self.destroy();
  }
  clear_references(self);
}

inline void free_object(PyObject* object) {
  PyTypeObject* const type = Py_TYPE(object);  // perhaps a subclass, which leaves its reference to us
  type->tp_free(object);
  Py_DECREF(type);
}

template <class Object>
void dealloc_object(PyObject* object) {
  destroy_object<Object>(object);
  free_object(object);
}

/// What distinguishes a type. The tables are copied, and have no sentinel.
struct TypeSpec {
  const char* name;
  const char* doc = nullptr;
  unsigned int flags = Py_TPFLAGS_BASETYPE;
  newfunc create = nullptr;      ///< null: `object.__new__`
  destructor dealloc = nullptr;  ///< only for a type with a finalizer or a free list
  std::span<const PyMethodDef> methods{};
  std::span<const PyMemberDef> members{};
  std::span<const PyGetSetDef> getters{};
  std::vector<PyType_Slot> slots{};
};

/// The part of `add_type` that is the same for every type. An offset of 0 means that there is no such field.
[[nodiscard]] PyTypeObject* create_type(TypeSpec spec, int size, Py_ssize_t dict_offset, Py_ssize_t weak_offset);

/// Creates `python_type<Object>`, and adds it to `module` unless that is null. False with a Python error set.
template <class Object>
[[nodiscard]] bool add_type(PyObject* module, TypeSpec spec) {
  Py_ssize_t dict_offset = 0, weak_offset = 0;
  if constexpr (requires { &Object::dict; }) {
    dict_offset = offsetof(Object, dict);
  }
  if constexpr (requires { &Object::weak_references; }) {
    weak_offset = offsetof(Object, weak_references);
  }
  spec.slots.push_back({Py_tp_traverse, slot(&traverse_object<Object>)});
  spec.slots.push_back({Py_tp_clear, slot(&clear_object<Object>)});
  spec.slots.push_back({Py_tp_dealloc, spec.dealloc != nullptr ? slot(spec.dealloc) : slot(&dealloc_object<Object>)});
  python_type<Object> = create_type(std::move(spec), sizeof(Object), dict_offset, weak_offset);
  return python_type<Object> != nullptr && (module == nullptr || PyModule_AddType(module, python_type<Object>) == 0);
}

/// Moves the descriptors of these fields from a type into the module, as a dict by name. A dataclass would mistake a
/// descriptor of its base for the field's default, so Python puts them back once the dataclass exists.
[[nodiscard]] bool set_descriptors_aside(PyObject* module, const char* attribute, PyTypeObject* type,
                                         std::span<const char* const> fields);

}  // namespace peercore::bindings
