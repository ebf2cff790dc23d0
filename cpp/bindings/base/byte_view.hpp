#pragma once

#include <string_view>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// The bytes of a bytes-like object (bytes, bytearray, memoryview …), held until the end of its scope.
class ByteView {
 public:
  /// Check `ok` before `bytes`: when it is false a Python error is set (TypeError for any other object).
  explicit ByteView(PyObject* object) noexcept : ok_(PyObject_GetBuffer(object, &buffer_, PyBUF_SIMPLE) == 0) {}
  ByteView(const ByteView&) = delete;
  ByteView& operator=(const ByteView&) = delete;
  ByteView(ByteView&& other) noexcept : buffer_(other.buffer_), ok_(std::exchange(other.ok_, false)) {}
  ByteView& operator=(ByteView&&) = delete;
  ~ByteView() {
    if (ok_) {
      PyBuffer_Release(&buffer_);
    }
  }

  [[nodiscard]] bool ok() const noexcept { return ok_; }
  /// May be read without the GIL.
  [[nodiscard]] std::string_view bytes() const noexcept {
    return {static_cast<const char*>(buffer_.buf), static_cast<std::size_t>(buffer_.len)};
  }

 private:
  Py_buffer buffer_;
  bool ok_;
};

}  // namespace peercore::bindings
