#pragma once

#include <cstdint>

#include "base/python_api.hpp"
#include "peercore/link/message.hpp"

namespace peercore::bindings {

/// peercore._core.Message: what a handler is given.
struct MessageObject {
  PyObject_HEAD
  PyObject* sender;  ///< a peer id, so ASCII
  PyObject* type;
  PyObject* payload;
  unsigned long long id;
  unsigned long long request;  ///< its number at the sender, 0 for a one-way message
  link::Priority priority;     ///< of the response too

  auto references() noexcept { return std::array{&sender, &type, &payload}; }
};

/// Takes over the references; null with a Python error set.
[[nodiscard]] PyObject* new_message(Ref sender, Ref type, Ref payload, std::uint64_t request, link::Priority priority);
/// Null for any other object.
[[nodiscard]] const MessageObject* message_of(PyObject* object) noexcept;

}  // namespace peercore::bindings
