// The keywords of `PooledConnectionManager.request` that the fast path applies.
//
// It takes only values whose meaning is beyond doubt. Python's `read_call` converts all others, and reports mistakes.
#pragma once

#include <optional>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// The objects are borrowed from the call's keywords, and null where they are not given.
struct RequestOptions {
  PyObject* json = nullptr;
  PyObject* data = nullptr;
  PyObject* headers = nullptr;
  PyObject* params = nullptr;
  PyObject* timeout = nullptr;
  double deadline_s = 0.0;                 ///< 0: none
  std::optional<bool> raise_for_status{};  ///< empty: as the pool says
  bool allow_redirects = true;
  bool retry = false;
  bool read_response = true;
};

/// The limits on one attempt, in seconds. 0 is none.
struct AttemptTimeouts {
  double connect_s = 0.0;
  double total_s = 0.0;
};

/// Reads the dict of a call's keywords, which may be null. Empty, with no error set, when Python has to read them.
[[nodiscard]] std::optional<RequestOptions> read_request_options(PyObject* keywords);

/// The call's `timeout=`, or else those of the peer's `config`, cut short by the call's `deadline=`. Empty, with no
/// error set, when Python has to read them. With `keeps_connect_timeout`, the peer's applies unless the call has one.
[[nodiscard]] std::optional<AttemptTimeouts> read_timeouts(const RequestOptions& options, PyObject* config,
                                                           bool keeps_connect_timeout);

/// Called once, before the functions above.
void intern_request_options();

}  // namespace peercore::bindings
