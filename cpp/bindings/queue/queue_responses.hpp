#pragma once

#include "base/bindings.hpp"
#include "peercore/storage/job.hpp"

namespace peercore::bindings {

/// An engine's response as a Python object. What `context` must be depends on the response:
/// - messages, a claim or statistics: the queue's MessageFactory;
/// - records: a tuple of the column names;
/// - a failure: True to get "retry", "dead" or "lost", False for v1.2's bool;
/// - no value: what to return.
[[nodiscard]] pybind11::object response_to_python(storage::Response response, const pybind11::object& context);

/// The reverse for one value of a record. Raises TypeError for what SQLite cannot store.
[[nodiscard]] queue::RawValue raw_value_of(pybind11::handle value);

}  // namespace peercore::bindings
