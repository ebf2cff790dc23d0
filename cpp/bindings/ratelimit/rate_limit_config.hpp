#pragma once

#include "base/python_api.hpp"
#include "peercore/ratelimit/token_bucket.hpp"

namespace peercore::bindings {

/// Base of the dataclass RateLimitConfig: its fields, and the same numbers in the form that the core takes.
struct RateLimitConfigObject {
  PyObject_HEAD
  PyObject* fields;        // the arguments of `_store`, or null before its first call
  PyObject* allowed_info;  // templates of the info dict, made on first use
  PyObject* denied_info;
  ratelimit::BucketConfig native;

  auto references() noexcept { return std::array{&fields, &allowed_info, &denied_info}; }
  /// Drops only the templates, so that a finalizer still finds the fields.
  void clear() {
    Py_CLEAR(allowed_info);
    Py_CLEAR(denied_info);
  }
};

/// What a check needs from a configuration, whatever kind of object it is.
struct ResolvedConfig {
  ratelimit::BucketConfig native;
  RateLimitConfigObject* object = nullptr;  ///< borrowed; null when the configuration is a foreign object
  Ref limit;                                ///< requests_per_minute and window_seconds of a foreign object
  Ref window;
};

/// Reads a configuration: the dataclass directly, a subclass or any object with the same attributes through them. False
/// with a Python error set.
[[nodiscard]] bool resolve_config(PyObject* config, ResolvedConfig& out);

/// What changes from one info dict to the next. `retry_after` is null when the request was admitted.
struct InfoValues {
  Ref remaining;
  Ref reset_at;
  Ref retry_after;
};

/// The info dict of check_rate_limit, which the caller may keep and change. New reference, or null with an error set.
[[nodiscard]] PyObject* make_info(const ResolvedConfig& config, const InfoValues& values);

}  // namespace peercore::bindings
