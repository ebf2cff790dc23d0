#pragma once

#include <string>
#include <string_view>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// Writes the CBOR encoding (RFC 8949, deterministic as section 4.2.1 has it) of `value` over what `room` holds, and
/// returns its size. The room does not shrink: growing it again would write it twice.
///
/// None, bool, int of any size, float, str, bytes, bytearray, memoryview, list, tuple, dict, set, frozenset and
/// datetime; objects of a class derived from one of these as the one they derive from.
///
/// 0 with a Python error set: TypeError for an object of another kind; ValueError for one that
/// contains itself or nests too deep, for a lone surrogate and for a datetime without a time zone; what a tzinfo
/// raises. The message begins with the path to the value, `name['jobs'][3]: …`.
///
/// With the GIL held and no Python error set. Runs Python code only for a tzinfo that is not datetime.timezone.
[[nodiscard]] std::size_t write_cbor(std::string& room, PyObject* value, std::string_view name);

/// The same as a new bytes object; null with the error set.
[[nodiscard]] PyObject* cbor_bytes(PyObject* value, std::string_view name = "value");

/// The same with the keys of each dict in their order, for the values of users.
[[nodiscard]] PyObject* cbor_bytes_in_order(PyObject* value);

/// The same with the bytes that the cbor2 package writes by default: keys and sets in the order of iteration, finite
/// floats in 64 bits. `convert` is called with an object of any other kind, and with a datetime that is not in UTC. It
/// returns a tuple: a tag or None, and what is to be written.
[[nodiscard]] PyObject* cbor2_bytes(PyObject* value, PyObject* convert);

}  // namespace peercore::bindings
