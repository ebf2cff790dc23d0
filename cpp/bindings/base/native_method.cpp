#include "base/native_method.hpp"

#include <algorithm>

#include "base/registration.hpp"
#include "peercore/base/assert.hpp"

namespace peercore::bindings {
namespace {

NativeMethod* as_method(PyObject* object) noexcept { return reinterpret_cast<NativeMethod*>(object); }

// ---- calling

// Finds the parameter that a keyword names, or returns kMaxArguments. Interned names compare by address.
std::size_t parameter_index(const NativeMethod& self, PyObject* keyword) {
  for (std::size_t i = 0; i < kMaxArguments && self.parameters[i] != nullptr; ++i) {
    if (self.parameters[i] == keyword) {
      return i;
    }
  }
  for (std::size_t i = 0; i < kMaxArguments && self.parameters[i] != nullptr; ++i) {
    if (PyUnicode_Compare(self.parameters[i], keyword) == 0) {
      return i;
    }
  }
  return kMaxArguments;
}

// The usual case: self is an instance of the service class itself, which derives from the native type directly.
bool is_direct_subclass(const NativeMethod& self, PyObject* object) noexcept {
  return Py_TYPE(object)->tp_base == self.self_type;
}

// False, with no error set, if memory runs out.
bool add_keyword(Ref& dict, PyObject* name, PyObject* value) {
  if (!dict) {
    dict = Ref::steal(PyDict_New());
  }
  if (!dict || PyDict_SetItem(dict.get(), name, value) < 0) {
    PyErr_Clear();
    return false;
  }
  return true;
}

// Lays borrowed arguments out by parameter. False when the call does not fit; the Python function then says why.
// `other_keywords` receives the dict for `**kwargs`.
bool bind_arguments(const NativeMethod& self, PyObject* const* args, Py_ssize_t count, PyObject* keywords,
                    NativeCall& call, Ref& other_keywords) {
  if (count < 1 || count - 1 > self.operation->positional) {
    return false;
  }
  call.self = *args;
  call.arguments = unpack<kMaxArguments>(args + 1, count - 1);
  const Py_ssize_t named = keywords != nullptr ? PyTuple_GET_SIZE(keywords) : 0;
  for (Py_ssize_t i = 0; i < named; ++i) {
    PyObject* const name = PyTuple_GET_ITEM(keywords, i);
    const std::size_t index = parameter_index(self, name);
    if (index != kMaxArguments && call.arguments[index] == nullptr) {
      call.arguments[index] = args[count + i];
    } else if (index == kMaxArguments && self.operation->takes_keywords &&
               add_keyword(other_keywords, name, args[count + i])) {
      call.arguments[kKeywords] = other_keywords.get();
    } else {
      return false;
    }
  }
  for (int i = 0; i < self.operation->required; ++i) {
    if (call.arguments[static_cast<std::size_t>(i)] == nullptr) {
      return false;
    }
  }
  return is_direct_subclass(self, call.self) || PyObject_TypeCheck(call.self, self.self_type);
}

[[gnu::noinline]] PyObject* call_generic(PyObject* object, PyObject* const* args, std::size_t flags,
                                         PyObject* keywords) {
  NativeMethod* self = as_method(object);
  NativeCall call;
  Ref other_keywords;
  if (!bind_arguments(*self, args, PyVectorcall_NARGS(flags), keywords, call, other_keywords)) [[unlikely]] {
    return PyObject_Vectorcall(self->function, args, flags, keywords);
  }
  if (self->operation->synchronous) {
    PyObject* result = nullptr;
    const Step step = self->operation->run(call, &result);
    PEERCORE_ASSERT(step != Step::await && call.state == nullptr);
    return step == Step::delegate ? PyObject_Vectorcall(self->function, args, flags, keywords) : result;
  }
  return new_coroutine_with_gaps(*self, call.self, call.arguments);
}

// Positional arguments are already in order.
[[gnu::flatten]] PyObject* call_async(PyObject* object, PyObject* const* args, std::size_t flags, PyObject* keywords) {
  NativeMethod& self = *as_method(object);
  const auto count = static_cast<std::size_t>(PyVectorcall_NARGS(flags));
  if (keywords != nullptr || count - self.min_count > self.optional_count || !is_direct_subclass(self, *args))
      [[unlikely]] {
    return call_generic(object, args, flags, keywords);
  }
  return new_coroutine(self, *args, {args + 1, count - 1});
}

PyObject* method_get(PyObject* object, PyObject* instance, PyObject* /*owner*/) {
  return instance == nullptr || instance == Py_None ? Py_NewRef(object) : PyMethod_New(object, instance);
}

// ---- what a function shows

PyObject* forward(PyObject* object, void* name) {
  return PyObject_GetAttrString(as_method(object)->function, static_cast<const char*>(name));
}

PyObject* method_getattro(PyObject* object, PyObject* name) {
  PyObject* found = PyObject_GenericGetAttr(object, name);
  if (found == nullptr && PyErr_ExceptionMatches(PyExc_AttributeError) != 0) {
    PyErr_Clear();
    found = PyObject_GetAttr(as_method(object)->function, name);
  }
  return found;
}

int set_annotations(PyObject* object, PyObject* value, void* /*unused*/) {
  return PyObject_SetAttrString(as_method(object)->function, "__annotations__", value);
}

// unittest.mock's autospec, pydoc and inspect.isfunction ask isinstance(x, types.FunctionType).
PyObject* get_class(PyObject* /*object*/, void* /*unused*/) {
  return Py_NewRef(reinterpret_cast<PyObject*>(&PyFunction_Type));
}

PyObject* method_repr(PyObject* object) {
  const Ref name = Ref::steal(PyObject_GetAttrString(as_method(object)->function, "__qualname__"));
  return name ? PyUnicode_FromFormat("<native method %U at %p>", name.get(), object) : nullptr;
}

PyObject* method_reduce(PyObject* object, PyObject* /*unused*/) {
  return PyObject_GetAttrString(as_method(object)->function, "__qualname__");
}

// ---- construction

const KnownOperation* find_operation(PyObject* name) {
  for (KnownOperation& known : operations()) {
    if (PyUnicode_CompareWithASCIIString(name, known.operation->name) == 0) {
      known.used = true;
      return &known;
    }
  }
  PyErr_Format(PyExc_LookupError, "no native operation is named %R", name);
  return nullptr;
}

PyObject* method_new(PyTypeObject* type, PyObject* args, PyObject* kwargs) {
  static const char* keywords[] = {"operation", "function", nullptr};
  PyObject *name = nullptr, *function = nullptr;
  if (PyArg_ParseTupleAndKeywords(args, kwargs, "UO!:NativeMethod", const_cast<char**>(keywords), &name,
                                  &PyFunction_Type, &function) == 0) {
    return nullptr;
  }
  const KnownOperation* const found = find_operation(name);
  if (found == nullptr) {
    return nullptr;
  }
  const NativeOperation* const operation = found->operation;
  Ref object = Ref::steal(type->tp_alloc(type, 0));
  if (!object) {
    return nullptr;
  }
  NativeMethod* self = as_method(object.get());
  const bool needs_keywords = operation->required > operation->positional;
  self->vectorcall = operation->synchronous || needs_keywords ? call_generic : call_async;
  self->self_type = *found->self_type;
  self->operation = operation;
  self->min_count = static_cast<std::size_t>(operation->required) + 1;
  self->optional_count = static_cast<std::size_t>(operation->positional - operation->required);
  self->function = Py_NewRef(function);
  for (std::size_t i = 0; i < kMaxArguments && operation->parameters[i] != nullptr; ++i) {
    self->parameters[i] = PyUnicode_InternFromString(operation->parameters[i]);
  }
  return object.release();
}

char kName[] = "__name__";
char kQualname[] = "__qualname__";
char kDoc[] = "__doc__";
char kModule[] = "__module__";
char kAnnotations[] = "__annotations__";

PyGetSetDef getters[] = {{"__name__", forward, nullptr, nullptr, kName},
                         {"__qualname__", forward, nullptr, nullptr, kQualname},
                         {"__doc__", forward, nullptr, nullptr, kDoc},
                         {"__module__", forward, nullptr, nullptr, kModule},
                         // Not left to getattro: the type gets a dict of that name on first access.
                         {"__annotations__", forward, set_annotations, nullptr, kAnnotations},
                         {"__class__", get_class, nullptr, "types.FunctionType, for inspect and mock.", nullptr}};

PyMethodDef methods[] = {{"__reduce__", method_reduce, METH_NOARGS, "Pickled by name, as a function is."}};

PyMemberDef members[] = {{"__vectorcalloffset__", T_PYSSIZET, offsetof(NativeMethod, vectorcall), READONLY, nullptr},
                         {"__wrapped_function__", T_OBJECT, offsetof(NativeMethod, function), READONLY,
                          "The Python coroutine function: what runs when the native path does not apply."}};

}  // namespace

[[gnu::noinline]] PyObject* call_function(const NativeMethod& method, const NativeCall& call) {
  std::array<PyObject*, kMaxArguments + 1> values{call.self};
  if (method.operation->takes_keywords) {
    const auto count = static_cast<std::size_t>(method.operation->required);
    std::copy_n(call.arguments.begin(), count, values.begin() + 1);
    return PyObject_VectorcallDict(method.function, values.data(), count + 1, call.arguments[kKeywords]);
  }
  std::array<PyObject*, kMaxArguments> names{};
  std::size_t positional = 1, named = 0;
  for (std::size_t i = 0; i < kMaxArguments; ++i) {
    if (call.arguments[i] == nullptr) {
      continue;
    }
    values[positional + named] = call.arguments[i];
    if (positional == i + 1 && i < static_cast<std::size_t>(method.operation->positional)) {
      ++positional;
    } else {  // it follows a gap, or may not be given by position
      names[named++] = method.parameters[i];
    }
  }
  const Ref keywords = Ref::steal(PyTuple_New(static_cast<Py_ssize_t>(named)));
  if (!keywords) {
    return nullptr;
  }
  for (std::size_t i = 0; i < named; ++i) {
    PyTuple_SET_ITEM(keywords.get(), static_cast<Py_ssize_t>(i), Py_NewRef(names[i]));
  }
  return PyObject_Vectorcall(method.function, values.data(), positional, keywords.get());
}

std::vector<KnownOperation>& operations() {
  static std::vector<KnownOperation> known;
  return known;
}

bool register_native_method(PyObject* module) {
  // CPython specialises calls of immutable descriptors only.
  return add_type<NativeMethod>(
      module, {.name = "peercore._core.NativeMethod",
               .flags = Py_TPFLAGS_HAVE_VECTORCALL | Py_TPFLAGS_METHOD_DESCRIPTOR | Py_TPFLAGS_IMMUTABLETYPE,
               .create = method_new,
               .methods = methods,
               .members = members,
               .getters = getters,
               .slots = {{Py_tp_call, slot(PyVectorcall_Call)},
                         {Py_tp_descr_get, slot(method_get)},
                         {Py_tp_getattro, slot(method_getattro)},
                         {Py_tp_repr, slot(method_repr)}}});
}

}  // namespace peercore::bindings
