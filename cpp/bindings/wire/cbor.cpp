#include "base/byte_view.hpp"
#include "base/datetime.hpp"
#include "base/errors.hpp"
#include "base/registration.hpp"
#include "wire/cbor_reader.hpp"
#include "wire/cbor_writer.hpp"

namespace peercore::bindings {
namespace {

PyObject* encode(PyObject*, PyObject* value) { return cbor_bytes(value); }

PyObject* decode(PyObject*, PyObject* data) {
  if (PyBytes_CheckExact(data)) {
    return read_cbor({PyBytes_AS_STRING(data), static_cast<std::size_t>(PyBytes_GET_SIZE(data))});
  }
  const ByteView view(data);
  return view.ok() ? read_cbor(view.bytes()) : nullptr;
}

constexpr const char* kEncodeText = R"(encode(value, /)
--

Return the deterministic encoding of a value as bytes: keys in the order of their bytes, numbers in their shortest form.

A datetime is written as text with its offset (tag 0). Raises TypeError for an object of another kind, ValueError for a
value that contains itself or nests deeper than 256 levels, for more than 16,777,216 items, a lone surrogate and a
datetime without a time zone. The text names the place: value['jobs'][3]: ...)";

constexpr const char* kDecodeText = R"(decode(data, /)
--

Return the value that a bytes-like object encodes. What comes from a peer may be given as it is.

Accepts every encoding of definite length, whatever the order of its keys, with the tags 0 and 1 (datetime), 2 and 3
(large int) and 258 (set). Raises peercore.cbor.CborError, a ValueError, for anything else, for two equal keys, and
beyond the limits that encode has. Takes memory for what is there, not for what a length claims.)";

PyMethodDef encode_method = {"encode", Guarded<encode>::call, METH_O, kEncodeText};
PyMethodDef decode_method = {"decode", Guarded<decode>::call, METH_O, kDecodeText};

// These functions are public, so they name the public module.
bool add_function(PyObject* module, const char* name, PyMethodDef& method) {
  const Ref home = Ref::steal(PyUnicode_FromString("peercore.cbor"));
  const Ref function = home ? Ref::steal(PyCFunction_NewEx(&method, nullptr, home.get())) : Ref();
  return function && PyModule_AddObjectRef(module, name, function.get()) == 0;
}

}  // namespace

bool register_cbor(PyObject* module) {
  return prepare_datetime() && add_function(module, "encode_cbor", encode_method) &&
         add_function(module, "decode_cbor", decode_method);
}

}  // namespace peercore::bindings
