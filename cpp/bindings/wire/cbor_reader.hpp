#pragma once

#include <string_view>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// The object whose CBOR encoding (RFC 8949) `bytes` is: a new reference. Null with peercore.cbor.CborError (a
/// ValueError) set when it is none, or one beyond the limits of wire::cbor; MemoryError when memory runs out.
///
/// Reads what `write_cbor` writes, and other encodings of the same values that have definite lengths, whatever the
/// order of their keys. Memory is taken for what is there, not for what a length claims.
///
/// With the GIL held and no Python error set. A garbage collection may run Python code meanwhile; `bytes` must stay
/// where they are. Nothing in the result refers to them.
///
/// `tags`: a dict from the number of a further tag to a function that makes a value of its content. What that raises
/// is passed on.
[[nodiscard]] PyObject* read_cbor(std::string_view bytes, PyObject* tags = nullptr);

}  // namespace peercore::bindings
