#pragma once

#include <cstddef>

#include "base/python_api.hpp"
#include "peercore/base/large_memory.hpp"

namespace peercore::bindings {

/// An uninitialised bytes object to receive a large body into. It takes memory only as it is written to. Null, with no
/// Python error set, when out of memory.
[[nodiscard]] inline Ref new_untouched_bytes(std::size_t size) noexcept {
  Ref bytes = Ref::steal(PyBytes_FromStringAndSize(nullptr, static_cast<Py_ssize_t>(size)));
  if (!bytes) {
    PyErr_Clear();
  } else if (size >= 2 * kLargePage) {
    prefer_large_pages(PyBytes_AS_STRING(bytes.get()), size);
  }
  return bytes;
}

/// The same, but a moderate size gets its memory at once, which is cheaper than a page fault for each page. A larger
/// size is only declared so far: the peer must send the data before it takes this much memory.
[[nodiscard]] inline Ref new_large_bytes(std::size_t size) noexcept {
  Ref bytes = new_untouched_bytes(size);
  if (bytes && size < 2 * kLargePage) {
    bring_in(PyBytes_AS_STRING(bytes.get()), size);
  }
  return bytes;
}

}  // namespace peercore::bindings
