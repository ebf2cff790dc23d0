// The breaker's leave and the plan of attempts, for the Python code that goes on where the native path ends.
#include "pool/http_retry.hpp"

#include <string>
#include <utility>

#include "base/bindings.hpp"
#include "peercore/pool/retry_after.hpp"
#include "peercore/pool/retry_policy.hpp"
#include "pool/circuit_breaker.hpp"
#include "pool/http_pool.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using pool::Outcome;
using pool::RetryPolicy;
using pool::RetrySchedule;

Outcome outcome_of(const std::string& name) {
  if (name == "success") {
    return Outcome::success;
  }
  if (name == "failure") {
    return Outcome::failure;
  }
  if (name == "neutral") {
    return Outcome::neutral;
  }
  throw py::value_error("outcome must be 'success', 'failure' or 'neutral', got '" + name + "'");
}

pool::Failure failure_of(const std::string& name) {
  if (name == "connection") {
    return pool::Failure::connection;
  }
  if (name == "timeout") {
    return pool::Failure::timeout;
  }
  return name == "server_error" ? pool::Failure::server_error : pool::Failure::final;
}

Seconds now() { return SystemClock().monotonic(); }

/// Leave to make one call, and whose.
class Admission {
 public:
  Admission(py::object breaker, pool::Permit permit) : breaker_(std::move(breaker)), permit_(std::move(permit)) {}
  Admission(Admission&&) = default;
  Admission& operator=(Admission&&) = default;
  Admission(const Admission&) = delete;
  Admission& operator=(const Admission&) = delete;
  ~Admission() { settle("neutral"); }

  void settle(const std::string& outcome) {
    if (permit_) {
      breaker_of(breaker_.ptr())->settle(std::exchange(permit_, {}), outcome_of(outcome), now());
    }
  }
  void note(const std::string& outcome) {
    if (permit_) {
      breaker_of(breaker_.ptr())->note(permit_, outcome_of(outcome), now());
    }
  }
  [[nodiscard]] bool still_admitted() const { return permit_ && breaker_of(breaker_.ptr())->still_admitted(permit_); }

 private:
  py::object breaker_;
  pool::Permit permit_;
};

py::object admit(const py::object& breaker) {
  pool::CircuitBreaker* plain = plain_breaker_of(breaker.ptr());
  if (plain == nullptr) {
    if (PyErr_Occurred() != nullptr) {
      throw py::error_already_set();
    }
    return py::reinterpret_borrow<py::object>(Py_NotImplemented);
  }
  std::optional<pool::Permit> permit = plain->admit(now());
  return permit ? py::cast(Admission(breaker, std::move(*permit))) : py::none();
}

}  // namespace

void settle(PoolCall& call, Outcome outcome) {
  if (call.permit) {
    const Seconds when = outcome == Outcome::failure ? now() : Seconds{};  // nothing else looks at the time
    breaker_of(as_peer(call.peer.get())->breaker)->settle(std::exchange(call.permit, {}), outcome, when);
  }
}

PyObject* new_admission(PyObject* breaker, pool::Permit permit) {
  try {
    return py::cast(Admission(py::reinterpret_borrow<py::object>(breaker), std::move(permit))).release().ptr();
  } catch (py::error_already_set& error) {
    error.restore();
    return nullptr;
  }
}

void register_http_retry(py::module_& module) {
  py::class_<Admission>(module, "Admission", "A circuit breaker's leave to make one request.")
      .def("settle", &Admission::settle, py::arg("outcome"),
           "Hand it back: 'success', 'failure' or 'neutral'. Later calls do nothing.")
      .def("note", &Admission::note, py::arg("outcome"), "Account one attempt of a request that goes on.")
      .def_property_readonly("still_admitted", &Admission::still_admitted,
                             "Whether the request may go on to its next attempt: not once the breaker has opened.");
  module.def("admit", &admit, py::arg("breaker"),
             "Return a breaker's leave, None when it refuses, NotImplemented when its methods are overridden.");
  py::class_<RetrySchedule>(module, "HttpRetrySchedule", "The attempts of one request (contract/connection_pool 4.1).")
      .def(py::init([](std::int64_t attempts, double jitter, bool retry_non_idempotent, bool retry_timeouts,
                       bool repeatable, std::optional<double> deadline) {
             RetryPolicy policy;
             policy.attempts = attempts;
             policy.jitter = jitter;
             policy.retry_non_idempotent = retry_non_idempotent;
             policy.retry_timeouts = retry_timeouts;
             return RetrySchedule(policy, repeatable,
                                  deadline ? std::optional(now() + Seconds{*deadline}) : std::nullopt);
           }),
           py::kw_only(), py::arg("attempts"), py::arg("jitter"), py::arg("retry_non_idempotent"),
           py::arg("retry_timeouts"), py::arg("repeatable"), py::arg("deadline"))
      .def(
          "next_delay",
          [](RetrySchedule& self, const std::string& why, bool sent, const std::optional<std::string>& retry_after,
             double chance) -> std::optional<double> {
            pool::FailedAttempt failure{failure_of(why), sent, std::nullopt};
            if (retry_after) {
              failure.retry_after = pool::parse_retry_after(*retry_after, SystemClock().wall());
            }
            const auto delay = self.next_delay(failure, now(), chance);
            return delay ? std::optional(delay->count()) : std::nullopt;
          },
          py::arg("why"), py::arg("sent"), py::arg("retry_after"), py::arg("chance"),
          "Seconds to wait before the next attempt; None when this failure is the request's.");
}

}  // namespace peercore::bindings
