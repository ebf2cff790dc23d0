// From the arguments of a check to a request, and from a decision to its result: the same for every store.
#pragma once

#include <algorithm>
#include <limits>

#include "base/override_guard.hpp"
#include "ratelimit/rate_limit_config.hpp"
#include "ratelimit/rate_limiter.hpp"

namespace peercore::bindings {

// Watches TokenBucketRateLimiter.get_config, which v1.2 calls through self.
inline OverrideGuard get_config_guard;

// ---- arguments

inline bool read_cost(PyObject* argument, double& cost) {
  cost = 1.0;
  if (argument == nullptr) [[likely]] {
    return true;
  }
  if (!PyLong_Check(argument)) {
    PyErr_Format(PyExc_TypeError, "cost must be an int, not %.200s", Py_TYPE(argument)->tp_name);
    return false;
  }
  const long value = PyLong_AsLong(argument);
  if (value < 1 || value > std::numeric_limits<std::int32_t>::max()) {
    PyErr_Clear();
    PyErr_Format(PyExc_ValueError, "cost must be between 1 and 2147483647, got %R", argument);
    return false;
  }
  cost = static_cast<double>(value);
  return true;
}

// The configuration for a key as v1.2 finds it: the argument when truthy, else get_config(key). Inlined by force, like
// the steps below: the calls between them would cost 5 % of a check.
[[gnu::always_inline]] inline Ref config_for(RateLimiterObject* self, PyObject* key, PyObject* argument) {
  if (argument != nullptr && argument != Py_None) {
    const int truthy = PyObject_IsTrue(argument);
    if (truthy != 0) {
      return truthy > 0 ? Ref::share(argument) : Ref();
    }
  }
  PyObject* object = reinterpret_cast<PyObject*>(self);
  if (!get_config_guard.pristine(Py_TYPE(object), self->dict) || !PyDict_CheckExact(self->configs) ||
      self->default_config == nullptr) [[unlikely]] {
    const Ref get_config = Ref::steal(PyObject_GetAttrString(object, "get_config"));
    return get_config ? Ref::steal(PyObject_CallOneArg(get_config.get(), key)) : Ref();
  }
  if (PyDict_GET_SIZE(self->configs) != 0) {
    if (PyObject* own = PyDict_GetItemWithError(self->configs, key)) {
      return Ref::share(own);
    }
    if (PyErr_Occurred() != nullptr) {
      return {};
    }
  }
  return Ref::share(self->default_config);
}

// Callers waiting in acquire() come first: while a key has waiters, no other check takes its tokens.
[[gnu::always_inline]] inline bool check_waiters(RateLimiterObject* self, PyObject* key, bool& has_waiters) {
  has_waiters = false;
  if (PyDict_GET_SIZE(self->wait_queues) == 0) [[likely]] {
    return true;
  }
  const Ref found = Ref::share(PyDict_GetItemWithError(self->wait_queues, key));
  if (!found) {
    return PyErr_Occurred() == nullptr;
  }
  const Ref waiting = Ref::steal(PyObject_CallMethod(found.get(), "serve_due", nullptr));
  const int truth = waiting ? PyObject_IsTrue(waiting.get()) : -1;
  has_waiters = truth > 0;
  return truth >= 0;
}

// ---- requests

// One request with everything that could run Python code already done.
struct LimitRequest {
  KeyView key;
  ResolvedConfig config;
  Ref config_object;
  Seconds now{0.0};
  bool timed = false;  ///< `now` has been read
  double cost = 1.0;
  bool has_waiters = false;

  // Behind waiters a request asks for more than any bucket holds, so it is denied and counted like any other.
  [[nodiscard]] double asked() const noexcept { return has_waiters ? std::numeric_limits<double>::infinity() : cost; }
};

// ---- the info dict

[[gnu::noinline]] inline PyObject* retry_after(const RateLimiterObject* self, const LimitRequest& request,
                                               const ratelimit::Decision& decision) {
  const auto& config = request.config.native;
  const auto& rules = self->state->table.rules();
  if (self->integer_retry_after) {
    return PyLong_FromLongLong(ratelimit::integer_retry_after(decision.bucket, config, rules, request.cost));
  }
  constexpr double kMinRetryAfter = 0.1;  // the tokens may be there already, reserved for waiters
  const Seconds wait = ratelimit::wait_for(decision.bucket, config, rules, request.cost);
  return PyFloat_FromDouble(std::max(ratelimit::round_up_to_tenth(wait), kMinRetryAfter));
}

[[gnu::always_inline]] inline PyObject* make_result(const RateLimiterObject* self, const LimitRequest& request,
                                                    const ratelimit::Decision& decision, double window_start_epoch) {
  const double available = ratelimit::remaining(decision.bucket, request.config.native, self->state->table.rules());
  const auto remaining = decision.admitted ? static_cast<long>(available) : 0L;
  const double reset_at = window_start_epoch + request.config.native.window.count();
  InfoValues values;
  values.remaining = Ref::steal(PyLong_FromLong(remaining));
  values.reset_at = Ref::steal(PyFloat_FromDouble(reset_at));
  if (!decision.admitted) {
    values.retry_after = Ref::steal(retry_after(self, request, decision));
  }
  if (!values.remaining || !values.reset_at || (!decision.admitted && !values.retry_after)) {
    return nullptr;
  }
  Ref info = Ref::steal(make_info(request.config, values));
  PyObject* value = info ? PyTuple_New(2) : nullptr;
  if (value != nullptr) {
    PyTuple_SET_ITEM(value, 0, Py_NewRef(decision.admitted ? Py_True : Py_False));
    PyTuple_SET_ITEM(value, 1, info.release());
  }
  return value;
}

inline PyObject* make_result(RateLimiterObject* self, const LimitRequest& request,
                             const ratelimit::Decision& decision) {
  return make_result(self, request, decision, to_epoch(self, decision.bucket.window_start));
}

}  // namespace peercore::bindings
