#pragma once

#include <vector>

#include "base/bindings.hpp"
#include "peercore/queue/message.hpp"

namespace peercore::bindings {

/// peercore._core.ClaimedRows: the messages of a claim from a file. To Python it is a sequence, which converts a row
/// when it is read. A schedule takes the rows out unconverted, since a native sender needs no Python object for them.
struct ClaimedRows {
  std::vector<queue::Message> rows;
  pybind11::object factory;  ///< the queue's MessageFactory
};

/// Converts a row to the queue's `QueuedMessage`.
[[nodiscard]] pybind11::object message_to_python(const queue::Message& row, const pybind11::object& factory);
/// That message's `recipient_id`. Another program may have stored bytes that are not UTF-8.
[[nodiscard]] pybind11::object recipient_to_python(const queue::Message& row);

}  // namespace peercore::bindings
