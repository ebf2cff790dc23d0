#pragma once

#include <cstddef>

#include "base/python_api.hpp"
#include "peercore/base/large_memory.hpp"

namespace peercore::bindings {

/// An uninitialised bytes object to receive a large body into. Null, with no Python error set, when out of memory.
[[nodiscard]] inline Ref new_large_bytes(std::size_t size) noexcept {
  Ref bytes = Ref::steal(PyBytes_FromStringAndSize(nullptr, static_cast<Py_ssize_t>(size)));
  if (!bytes) {
    PyErr_Clear();
  } else if (size < 2 * kLargePage) {
    bring_in(PyBytes_AS_STRING(bytes.get()), size);
  } else {  // only declared so far: the peer must send the data before it takes this much memory
    prefer_large_pages(PyBytes_AS_STRING(bytes.get()), size);
  }
  return bytes;
}

}  // namespace peercore::bindings
