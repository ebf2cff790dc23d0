// v1.2's attributes of a breaker, which callers read and set.
#include <cmath>
#include <limits>

#include "base/errors.hpp"
#include "pool/circuit_breaker.hpp"

namespace peercore::bindings {
namespace {

using State = pool::CircuitBreaker::State;

constexpr long long kMostInFlight = 65536;
constexpr std::array<const char*, 3> kStateValues{"closed", "open", "half_open"};

std::array<PyObject*, 3> members_{};  // CircuitState: kept for good, no destructor runs after the interpreter

CircuitBreakerObject* as_breaker(PyObject* object) noexcept { return reinterpret_cast<CircuitBreakerObject*>(object); }

// ---- settings

// The whole number that a count has to reach: v1.2 compares with whatever it was given, infinity for never.
std::int64_t to_threshold(double number) noexcept {
  constexpr auto kMost = std::numeric_limits<std::int64_t>::max();
  constexpr double kTooLarge = 9.2e18;
  if (!(number < kTooLarge)) {
    return kMost;
  }
  return number > -kTooLarge ? static_cast<std::int64_t>(std::ceil(number)) : -kMost;
}

bool set_setting(CircuitBreakerObject* self, std::size_t index, PyObject* value) {
  const double number = PyFloat_AsDouble(value);
  if (number == -1.0 && PyErr_Occurred() != nullptr) {
    return false;
  }
  pool::BreakerConfig& config = self->breaker.config();
  if (index == 0) {
    config.failure_threshold = to_threshold(number);
  } else if (index == 1) {
    config.recovery_timeout = Seconds{number};
  } else {
    config.half_open_max_calls = to_threshold(number);
  }
  Py_XSETREF(self->settings[index], Py_NewRef(value));
  return true;
}

template <std::size_t Index>
PyObject* get_setting(CircuitBreakerObject* self) {
  return Py_XNewRef(self->settings[Index]);
}

template <std::size_t Index>
bool set_setting_at(CircuitBreakerObject* self, PyObject* value) {
  return set_setting(self, Index, value);
}

// ---- state

PyObject* get_state(CircuitBreakerObject* self) { return Py_XNewRef(state_member(self->breaker.state())); }

// A member of CircuitState, or of one that another copy of the module has: then its value tells.
bool to_state(PyObject* value, State& state) {
  for (std::size_t i = 0; i < members_.size(); ++i) {
    if (value == members_[i]) {
      state = static_cast<State>(i);
      return true;
    }
  }
  const Ref text = Ref::steal(PyObject_GetAttrString(value, "value"));
  if (!text) {
    PyErr_Clear();
  } else if (PyUnicode_Check(text.get())) {
    for (std::size_t i = 0; i < kStateValues.size(); ++i) {
      if (PyUnicode_CompareWithASCIIString(text.get(), kStateValues[i]) == 0) {
        state = static_cast<State>(i);
        return true;
      }
    }
  }
  PyErr_Format(PyExc_TypeError, "state must be a CircuitState, not %R", value);
  return false;
}

bool set_state(CircuitBreakerObject* self, PyObject* value) {
  State state = State::closed;
  Seconds now{0.0};
  if (!to_state(value, state) || !read_clock(self, now)) {
    return false;
  }
  self->breaker.set_state(state, now);
  return true;
}

// ---- counters

bool to_count(PyObject* value, long long& count) {
  const Ref index = Ref::steal(PyNumber_Index(value));
  count = index ? PyLong_AsLongLong(index.get()) : -1;
  return count != -1 || PyErr_Occurred() == nullptr;
}

PyObject* get_failures(CircuitBreakerObject* self) { return PyLong_FromLongLong(self->breaker.failure_count()); }
PyObject* get_successes(CircuitBreakerObject* self) { return PyLong_FromLongLong(self->breaker.success_count()); }
PyObject* get_in_flight(CircuitBreakerObject* self) { return PyLong_FromSize_t(self->breaker.in_flight()); }

bool set_failures(CircuitBreakerObject* self, PyObject* value) {
  long long count = 0;
  if (!to_count(value, count)) {
    return false;
  }
  self->breaker.set_failure_count(count);
  return true;
}

bool set_successes(CircuitBreakerObject* self, PyObject* value) {
  long long count = 0;
  if (!to_count(value, count)) {
    return false;
  }
  self->breaker.set_success_count(count);
  return true;
}

bool set_in_flight(CircuitBreakerObject* self, PyObject* value) {
  long long count = 0;
  Seconds now{0.0};
  if (!to_count(value, count) || !read_clock(self, now)) {
    return false;
  }
  if (count < 0 || count > kMostInFlight) {
    PyErr_Format(PyExc_ValueError, "_in_flight must be between 0 and %lld, got %R", kMostInFlight, value);
    return false;
  }
  self->breaker.set_in_flight(static_cast<std::size_t>(count), now);
  return true;
}

// ---- the last failure: inside a reading of the clock, outside an epoch float

bool observe(CircuitBreakerObject* self) {
  Seconds now{0.0};
  if (self->clock != nullptr || !read_clock(self, now)) {
    return self->clock != nullptr;
  }
  if (self->epoch.stale(now)) {
    self->epoch.observe(now, SystemClock().wall());
  }
  return true;
}

PyObject* get_last_failure(CircuitBreakerObject* self) {
  const auto last = self->breaker.last_failure_time();
  if (!last) {
    Py_RETURN_NONE;
  }
  // The same failure shows as the same object, whatever becomes of the wall clock.
  if (self->shown_failure == nullptr || self->shown_failure_at != *last) {
    if (!observe(self)) {
      return nullptr;
    }
    PyObject* shown = PyFloat_FromDouble((self->clock != nullptr ? *last : self->epoch.to_epoch(*last)).count());
    Py_XSETREF(self->shown_failure, shown);
    self->shown_failure_at = *last;
  }
  return Py_XNewRef(self->shown_failure);
}

bool set_last_failure(CircuitBreakerObject* self, PyObject* value) {
  if (value == Py_None) {
    self->breaker.set_last_failure_time(std::nullopt);
    Py_CLEAR(self->shown_failure);
    return true;
  }
  const double number = PyFloat_AsDouble(value);
  if ((number == -1.0 && PyErr_Occurred() != nullptr) || !observe(self)) {
    return false;
  }
  const Seconds reading = self->clock != nullptr ? Seconds{number} : self->epoch.to_monotonic(Seconds{number});
  self->breaker.set_last_failure_time(reading);
  self->shown_failure_at = reading;
  Py_XSETREF(self->shown_failure, Py_NewRef(value));
  return true;
}

PyObject* get_v1_2(CircuitBreakerObject* self) { return PyBool_FromLong(self->breaker.config().v1_2); }

bool set_v1_2(CircuitBreakerObject* self, PyObject* value) {
  const int truth = PyObject_IsTrue(value);
  self->breaker.config().v1_2 = truth > 0;
  return truth >= 0;
}

PyObject* get_trips(PyObject* object, void* /*unused*/) {
  return PyLong_FromUnsignedLongLong(as_breaker(object)->breaker.trips());
}

// ---- as attributes that can be deleted, which is how unittest.mock.patch takes back what it has set

struct Attribute {
  unsigned int bit;
  PyObject* (*get)(CircuitBreakerObject*);
  bool (*set)(CircuitBreakerObject*, PyObject*);
};

constexpr Attribute kAttributes[] = {{1U << 0U, get_setting<0>, set_setting_at<0>},
                                     {1U << 1U, get_setting<1>, set_setting_at<1>},
                                     {1U << 2U, get_setting<2>, set_setting_at<2>},
                                     {1U << 3U, get_state, set_state},
                                     {1U << 4U, get_failures, set_failures},
                                     {1U << 5U, get_successes, set_successes},
                                     {1U << 6U, get_last_failure, set_last_failure},
                                     {1U << 7U, get_in_flight, set_in_flight},
                                     {1U << 8U, get_v1_2, set_v1_2}};

void* closure(std::size_t index) noexcept { return const_cast<Attribute*>(&kAttributes[index]); }

PyObject* get_attribute(PyObject* object, void* which) {
  CircuitBreakerObject* self = as_breaker(object);
  const auto* attribute = static_cast<const Attribute*>(which);
  PyObject* value = (self->deleted & attribute->bit) == 0 ? attribute->get(self) : nullptr;
  if (value == nullptr && PyErr_Occurred() == nullptr) {
    PyErr_SetString(PyExc_AttributeError, "this attribute of the circuit breaker was deleted");
  }
  return value;
}

int set_attribute(PyObject* object, PyObject* value, void* which) {
  CircuitBreakerObject* self = as_breaker(object);
  const auto* attribute = static_cast<const Attribute*>(which);
  if (value == nullptr) {
    self->deleted |= attribute->bit;
    return 0;
  }
  if (!attribute->set(self, value)) {
    return -1;
  }
  self->deleted &= ~attribute->bit;
  return 0;
}

constexpr auto kGet = Guarded<get_attribute>::call;
constexpr auto kSet = Guarded<set_attribute, -1>::call;

}  // namespace

PyObject* state_member(State state) {
  PyObject* member = members_[static_cast<std::size_t>(state)];
  if (member == nullptr) {
    PyErr_SetString(PyExc_RuntimeError, "the states of circuit breakers have not been named");
  }
  return member;
}

bool set_settings(CircuitBreakerObject* self, const std::array<PyObject*, 3>& values) {
  for (std::size_t i = 0; i < values.size(); ++i) {
    if (!set_setting(self, i, values[i])) {
      return false;
    }
  }
  return true;
}

void set_state_members(const std::array<PyObject*, 3>& members) noexcept {
  for (std::size_t i = 0; i < members.size(); ++i) {
    Py_XSETREF(members_[i], Py_NewRef(members[i]));
  }
}

PyGetSetDef circuit_breaker_attributes[] = {
    {"failure_threshold", kGet, kSet, "Number of failures in a row that opens it.", closure(0)},
    {"recovery_timeout", kGet, kSet, "Seconds that it stays open.", closure(1)},
    {"half_open_max_calls", kGet, kSet, "Number of probes admitted half open, and of successes that close it.",
     closure(2)},
    {"state", kGet, kSet, "CircuitState.", closure(3)},
    {"failure_count", kGet, kSet, "int: failures since the last success.", closure(4)},
    {"success_count", kGet, kSet, "int: successes while half open.", closure(5)},
    {"last_failure_time", kGet, kSet, "Epoch seconds of the last failure, or None. Setting it moves the open period.",
     closure(6)},
    {"_in_flight", kGet, kSet, "int: probes admitted while half open that have not ended.", closure(7)},
    {"_v1_2", kGet, kSet, "bool: v1.2's half-open admission.", closure(8)},
    {"trips", get_trips, nullptr, "int: how often it has opened.", nullptr},
    {"__dict__", PyObject_GenericGetDict, PyObject_GenericSetDict, nullptr, nullptr},
    {nullptr, nullptr, nullptr, nullptr, nullptr}};

}  // namespace peercore::bindings
