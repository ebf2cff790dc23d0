// The OpenTelemetry span of a request on the fast path. Python's `pool/span.py` starts and ends it.
#pragma once

#include <string>

#include "pool/pool_call.hpp"

namespace peercore::bindings {

/// What `tracing.provider` tells, without the cost of a call into Python.
[[nodiscard]] bool has_tracer_provider();

/// Starts the call's span, and adds its context to the request's `head`, unless the caller has set a context. Runs the
/// application's sampler. False with a Python error set.
[[nodiscard]] bool start_span(PoolCall& call, std::string& head);

/// Ends the call's span, if it has one. `status` is 0 if no response has come. False with a Python error set.
[[nodiscard]] bool end_span(PoolCall& call, int status) noexcept;

}  // namespace peercore::bindings
