#include <array>

#include "base/byte_view.hpp"
#include "base/datetime.hpp"
#include "base/errors.hpp"
#include "base/registration.hpp"
#include "wire/cbor_reader.hpp"
#include "wire/cbor_writer.hpp"

namespace peercore::bindings {
namespace {

PyObject* encode(PyObject*, PyObject* value) { return cbor_bytes(value); }

PyObject* encode_in_order(PyObject*, PyObject* value) { return cbor_bytes_in_order(value); }

PyObject* decode(PyObject*, PyObject* data) {
  if (PyBytes_CheckExact(data)) {
    return read_cbor({PyBytes_AS_STRING(data), static_cast<std::size_t>(PyBytes_GET_SIZE(data))});
  }
  const ByteView view(data);
  return view.ok() ? read_cbor(view.bytes()) : nullptr;
}

PyObject* encode_cbor2(PyObject*, PyObject* const* args, Py_ssize_t count) {
  const auto [value, convert] = unpack<2>(args, count);
  return check_count("encode_cbor2", count, 2, 2) ? cbor2_bytes(value, convert) : nullptr;
}

PyObject* decode_with_tags(PyObject*, PyObject* const* args, Py_ssize_t count) {
  const auto [data, tags] = unpack<2>(args, count);
  if (count != 2 || !PyDict_Check(tags)) {
    return PyErr_Format(PyExc_TypeError, "expected bytes and a dict");
  }
  const ByteView view(data);
  return view.ok() ? read_cbor(view.bytes(), tags) : nullptr;
}

// datetime's own takes longer than encoding all the rest of a message. A subclass, a heap type, may override it.
PyObject* isoformat(PyObject*, PyObject* datetime) {
  ZonedTime time;
  if (!is_datetime(datetime) || PyType_HasFeature(Py_TYPE(datetime), Py_TPFLAGS_HEAPTYPE) != 0 ||
      !has_plain_zone(datetime) || read_datetime(datetime, time) != TimeRefusal::none) {
    return PyErr_Occurred() != nullptr ? nullptr : PyObject_CallMethod(datetime, "isoformat", nullptr);
  }
  std::array<char, kMaxIsoBytes> text{};
  return PyUnicode_FromStringAndSize(text.data(), static_cast<Py_ssize_t>(write_iso(time, text.data())));
}

std::array<PyMethodDef, 5> private_functions = {
    {{"encode_cbor2", method(Guarded<encode_cbor2>::call), METH_FASTCALL,
      "encode_cbor2(value, convert): what cbor2.dumps writes; convert(object) gives (tag, content) for other types."},
     {"encode_cbor_in_order", Guarded<encode_in_order>::call, METH_O,
      "encode_cbor_in_order(value): encode_cbor, but the keys of each dict stay in their order."},
     {"decode_cbor_with_tags", method(Guarded<decode_with_tags>::call), METH_FASTCALL,
      "decode_cbor_with_tags(data, tags): decode_cbor, with tags[number](content) for other tags."},
     {"isoformat", Guarded<isoformat>::call, METH_O, "isoformat(time): time.isoformat()."},
     {nullptr, nullptr, 0, nullptr}}};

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
         add_function(module, "decode_cbor", decode_method) &&
         PyModule_AddFunctions(module, private_functions.data()) == 0;
}

}  // namespace peercore::bindings
