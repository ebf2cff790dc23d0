#include <array>
#include <string>

#include "base/byte_view.hpp"
#include "base/errors.hpp"
#include "base/registration.hpp"
#include "peercore/wire/json/vectors.hpp"
#include "wire/json_reader.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

PyObject* read(PyObject*, PyObject* text) {
  if (PyBytes_CheckExact(text)) {
    return read_json(PyBytes_AS_STRING(text), static_cast<std::size_t>(PyBytes_GET_SIZE(text)));
  }
  if (!PyUnicode_CheckExact(text)) {
    PyErr_Format(PyExc_TypeError, "JSON text must be bytes or str, not %.200s", Py_TYPE(text)->tp_name);
    return nullptr;
  }
  if (!PyUnicode_IS_ASCII(text)) {
    // Unlike PyUnicode_AsUTF8, this leaves no copy in the str. It fails for a lone surrogate.
    const Ref encoded = Ref::steal(PyUnicode_AsUTF8String(text));
    if (encoded) {
      return read_json(PyBytes_AS_STRING(encoded.get()), static_cast<std::size_t>(PyBytes_GET_SIZE(encoded.get())));
    }
    PyErr_Clear();
    return read_json_str(text);
  }
  const auto* const bytes = reinterpret_cast<const char*>(PyUnicode_1BYTE_DATA(text));
  return read_json(bytes, static_cast<std::size_t>(PyUnicode_GET_LENGTH(text)));
}

PyObject* read_body(PyObject*, PyObject* body) {
  const ByteView view(body);
  return view.ok() ? read_json_body(view.bytes()) : nullptr;
}

template <JsonEncoding OutputEncoding>
PyObject* body(PyObject*, PyObject* value) {
  std::string text;
  return append_json(text, value, OutputEncoding)
             ? PyBytes_FromStringAndSize(text.data(), static_cast<Py_ssize_t>(text.size()))
             : nullptr;
}

PyObject* use_vectors(PyObject*, PyObject* wanted) {
  wire::json::vectors::enable(wanted == Py_True);
  return PyBool_FromLong(wire::json::vectors::enabled() ? 1 : 0);
}

std::array<PyMethodDef, 6> functions = {
    {{"read_json", Guarded<read>::call, METH_O,
      "read_json(text): what json.loads makes of a str, or of bytes decoded from UTF-8."},
     {"read_json_body", Guarded<read_body>::call, METH_O,
      "read_json_body(body): what aiohttp's response.json() makes of bytes in UTF-8; None for an empty body."},
     {"json_body", Guarded<body<JsonEncoding::ascii>>::call, METH_O, "json_body(value): json.dumps(value).encode()."},
     {"utf8_json_body", Guarded<body<JsonEncoding::utf8>>::call, METH_O,
      "utf8_json_body(value): json.dumps(value, ensure_ascii=False) in UTF-8, with surrogates escaped."},
     {"use_json_vectors", Guarded<use_vectors>::call, METH_O,
      "use_json_vectors(wanted): for tests, choose the vector or the portable loops. Return whether vectors are in "
      "use."},
     {nullptr, nullptr, 0, nullptr}}};

}  // namespace

bool register_json(PyObject* module) { return PyModule_AddFunctions(module, functions.data()) == 0; }

}  // namespace peercore::bindings
