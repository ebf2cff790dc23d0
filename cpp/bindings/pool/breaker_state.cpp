// The cold side of a circuit breaker: its attributes, and permits for requests that Python performs.
#include <algorithm>
#include <cmath>
#include <string_view>
#include <utility>

#include "base/bindings.hpp"
#include "pool/circuit_breaker.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

// Raises the error that a call of the C API has set, if any.
template <class Value>
Value or_raise(Value result) {
  if (PyErr_Occurred() != nullptr) {
    throw py::error_already_set();
  }
  return result;
}
double to_double(py::handle value) { return or_raise(PyFloat_AsDouble(value.ptr())); }
std::int64_t to_count(py::handle value) { return or_raise(PyLong_AsLongLong(value.ptr())); }

// v1.2 compares a count with whatever number it was given; infinity means never.
std::int64_t to_threshold(py::handle value) {
  constexpr double kMax = 9.2e18;
  const double number = to_double(value);
  return static_cast<std::int64_t>(number < kMax ? std::ceil(std::max(number, -kMax)) : kMax);
}

/// A view of one CircuitBreaker, which it keeps alive.
class BreakerState {
 public:
  explicit BreakerState(py::object owner) : owner_(std::move(owner)), object_(breaker_object(owner_.ptr())) {
    if (object_ == nullptr) {
      throw py::type_error("expected a CircuitBreaker");
    }
  }

  pool::CircuitBreaker* operator->() const noexcept { return &object_->breaker; }

  /// Returns the three settings as they are stored.
  [[nodiscard]] py::tuple reset(py::handle failure_threshold, py::handle recovery_timeout,
                                py::handle half_open_max_calls, bool v1_2, const py::object& clock) const {
    object_->breaker = pool::CircuitBreaker({.v1_2 = v1_2});
    Py_XSETREF(object_->clock, clock.is_none() ? nullptr : Py_NewRef(clock.ptr()));
    auto& config = object_->breaker.config();
    config.failure_threshold = to_threshold(failure_threshold);
    config.recovery_timeout = Seconds{to_double(recovery_timeout)};
    config.half_open_max_calls = to_threshold(half_open_max_calls);
    return py::make_tuple(config.failure_threshold, config.recovery_timeout.count(), config.half_open_max_calls);
  }

  [[nodiscard]] Seconds now() const {
    Seconds reading{0.0};
    throw_unless(read_clock(object_, reading));
    return reading;
  }

  void log_change(pool::CircuitBreaker::State before) const { or_raise(log_breaker_change(owner_.ptr(), before)); }

  /// What makes epoch seconds of a reading. A caller's own clock stands for both.
  [[nodiscard]] Seconds epoch_offset() const {
    if (object_->clock != nullptr) {
      return Seconds{0.0};
    }
    object_->epoch.observe(now(), SystemClock().wall());
    return object_->epoch.to_epoch(Seconds{0.0});
  }

 private:
  py::object owner_;
  CircuitBreakerObject* object_;
};

/// A permit and the breaker that gave it. One that is dropped is settled as neutral.
class Admission {
 public:
  Admission(py::object breaker, pool::Permit permit) : breaker_(std::move(breaker)), permit_(std::move(permit)) {}
  Admission(Admission&&) = default;
  Admission& operator=(Admission&&) = delete;
  Admission(const Admission&) = delete;
  Admission& operator=(const Admission&) = delete;
  ~Admission() {
    if (permit_) {
      breaker_->settle(std::move(permit_), pool::Outcome::neutral, {});
    }
  }

  void settle(std::string_view outcome) {
    if (permit_) {
      const auto before = breaker_->state();
      breaker_->settle(std::exchange(permit_, {}), outcome_of(outcome), SystemClock().monotonic());
      breaker_.log_change(before);
    }
  }
  void note(std::string_view outcome) {
    const auto before = breaker_->state();
    breaker_->note(permit_, outcome_of(outcome), SystemClock().monotonic());
    breaker_.log_change(before);
  }
  [[nodiscard]] bool still_admitted() const { return permit_ && breaker_->still_admitted(permit_); }

 private:
  static pool::Outcome outcome_of(std::string_view name) noexcept {
    using pool::Outcome;
    return name == "success" ? Outcome::success : name == "failure" ? Outcome::failure : Outcome::neutral;
  }

  BreakerState breaker_;
  pool::Permit permit_;
};

py::object admit(const py::object& breaker) {
  pool::CircuitBreaker* pristine = or_raise(pristine_breaker_of(breaker.ptr()));
  if (pristine == nullptr) {
    return py::reinterpret_borrow<py::object>(Py_NotImplemented);
  }
  const auto before = pristine->state();
  std::optional<pool::Permit> permit = pristine->admit(SystemClock().monotonic());
  py::object admission = permit ? py::cast(Admission(breaker, std::move(*permit))) : py::none();
  or_raise(log_breaker_change(breaker.ptr(), before));
  return admission;
}

}  // namespace

PyObject* new_admission(PyObject* breaker, pool::Permit permit) {
  try {
    return py::cast(Admission(py::reinterpret_borrow<py::object>(breaker), std::move(permit))).release().ptr();
  } catch (py::error_already_set& error) {
    error.restore();
    return nullptr;
  }
}

[[gnu::cold]] void register_breaker_state(py::module_& module) {
  using Self = const BreakerState&;
  py::class_<BreakerState>(module, "BreakerState", "The values behind a CircuitBreaker's attributes.")
      .def(py::init<py::object>(), py::arg("breaker"))
      .def_property_readonly("v1_2", [](Self self) { return self->config().v1_2; })
      .def_property_readonly("trips", [](Self self) { return self->trips(); })
      .def_property(
          "failure_threshold", [](Self self) { return self->config().failure_threshold; },
          [](Self self, py::handle value) { self->config().failure_threshold = to_threshold(value); })
      .def_property(
          "recovery_timeout", [](Self self) { return self->config().recovery_timeout.count(); },
          [](Self self, py::handle value) { self->config().recovery_timeout = Seconds{to_double(value)}; })
      .def_property(
          "half_open_max_calls", [](Self self) { return self->config().half_open_max_calls; },
          [](Self self, py::handle value) { self->config().half_open_max_calls = to_threshold(value); })
      .def_property(
          "state", [](Self self) { return static_cast<int>(self->state()); },
          [](Self self, int index) { self->set_state(static_cast<pool::CircuitBreaker::State>(index), self.now()); })
      .def_property(
          "failure_count", [](Self self) { return self->failure_count(); },
          [](Self self, py::handle value) { self->set_failure_count(to_count(value)); })
      .def_property(
          "success_count", [](Self self) { return self->success_count(); },
          [](Self self, py::handle value) { self->set_success_count(to_count(value)); })
      .def_property(
          "_in_flight", [](Self self) { return self->in_flight(); },
          [](Self self, std::size_t count) { self->set_in_flight(count, self.now()); })
      .def_property(
          "last_failure_time",
          [](Self self) {
            const auto last = self->last_failure_time();
            return last ? std::optional((*last + self.epoch_offset()).count()) : std::nullopt;
          },
          [](Self self, py::handle value) {
            self->set_last_failure_time(
                value.is_none() ? std::nullopt : std::optional(Seconds{to_double(value)} - self.epoch_offset()));
          });
  py::class_<Admission>(module, "Admission", "A circuit breaker's permit for one request.")
      .def("settle", &Admission::settle, py::arg("outcome"),
           "Return the permit with 'success', 'failure' or 'neutral'. Later calls do nothing.")
      .def("note", &Admission::note, py::arg("outcome"), "Record one attempt of a request that continues.")
      .def_property_readonly("still_admitted", &Admission::still_admitted,
                             "Whether the request may be retried: not once the breaker has opened.");
  module.def(
      "reset_breaker",
      [](py::object breaker, py::handle failure_threshold, py::handle recovery_timeout, py::handle half_open_max_calls,
         bool v1_2, const py::object& clock) {
        return BreakerState(std::move(breaker))
            .reset(failure_threshold, recovery_timeout, half_open_max_calls, v1_2, clock);
      },
      "Close a breaker and give it three settings, `v1_2` and a clock. Return the settings as they are stored.");
  module.def("admit", &admit, py::arg("breaker"),
             "Return a breaker's permit, None when it refuses, NotImplemented when its methods are overridden.");
}

}  // namespace peercore::bindings
