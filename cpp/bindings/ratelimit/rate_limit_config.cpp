#include "ratelimit/rate_limit_config.hpp"

#include <cstddef>

#include "base/errors.hpp"
#include "base/registration.hpp"

namespace peercore::bindings {
namespace {

using ratelimit::BucketConfig;

// Interned keys of the info dict.
struct InfoKeys {
  PyObject* limit;
  PyObject* remaining;
  PyObject* reset_at;
  PyObject* window;
  PyObject* retry_after;
};
InfoKeys keys_{};

RateLimitConfigObject* as_config(PyObject* object) noexcept { return reinterpret_cast<RateLimitConfigObject*>(object); }

// The numeric value of a field, or false with an error that names the field.
bool to_number(PyObject* value, const char* field, double& out) {
  out = PyFloat_AsDouble(value);
  if (out != -1.0 || PyErr_Occurred() == nullptr) {
    return true;
  }
  if (PyErr_ExceptionMatches(PyExc_TypeError) != 0) {
    PyErr_Format(PyExc_TypeError, "%s must be a number, not %.200s", field, Py_TYPE(value)->tp_name);
  } else if (PyErr_ExceptionMatches(PyExc_OverflowError) != 0) {
    PyErr_Format(PyExc_ValueError, "%s is too large", field);
  }
  return false;
}

struct Numbers {
  double rpm = 0.0;
  double burst = 0.0;
  double window = 0.0;
};

bool read_numbers(PyObject* rpm, PyObject* burst, PyObject* window, Numbers& out) {
  return to_number(rpm, "requests_per_minute", out.rpm) && to_number(burst, "burst_size", out.burst) &&
         to_number(window, "window_seconds", out.window);
}

// A refill rate that was set by hand. A negative one or NaN never refills.
bool read_refill_rate(PyObject* rate, BucketConfig& config) {
  const bool read = to_number(rate, "refill_rate", config.refill_rate);
  config.refill_rate = config.refill_rate >= 0.0 ? config.refill_rate : 0.0;
  return read;
}

// Positions in RateLimitConfigObject::fields.
constexpr Py_ssize_t kLimitField = 0;
constexpr Py_ssize_t kWindowField = 2;

// Stores all fields, or raises and changes nothing.
PyObject* store(PyObject* object, PyObject* args) {
  PyObject *rpm = nullptr, *burst = nullptr, *window = nullptr, *rate = nullptr;
  int validate = 0;
  Numbers numbers;
  if (PyArg_ParseTuple(args, "OOOOp:_store", &rpm, &burst, &window, &rate, &validate) == 0 ||
      !read_numbers(rpm, burst, window, numbers)) {
    return nullptr;
  }
  if (validate != 0) {
    if (const Result<BucketConfig> made = BucketConfig::make(numbers.rpm, numbers.burst, numbers.window); !made) {
      return PyErr_Format(exception_class(made.error().code),
                          "%s (requests_per_minute=%R, burst_size=%R, window_seconds=%R)",
                          made.error().message().c_str(), rpm, burst, window);
    }
  }
  BucketConfig native = BucketConfig::make_unchecked(numbers.rpm, numbers.burst, numbers.window);
  if (rate != Py_None && !read_refill_rate(rate, native)) {
    return nullptr;
  }
  as_config(object)->native = native;
  Py_XSETREF(as_config(object)->fields, Py_NewRef(args));
  as_config(object)->clear();
  Py_RETURN_NONE;
}

PyMethodDef methods[] = {{"_store", Guarded<store>::call, METH_VARARGS,
                          "_store(requests_per_minute, burst_size, window_seconds, refill_rate or None, validate)."}};

PyMemberDef members[] = {
    {"_fields", T_OBJECT, offsetof(RateLimitConfigObject, fields), READONLY, "The last arguments of _store, or None."}};

// The dataclass derives from the native type directly. A class derived from it may have turned a field into a property,
// so it is read through its attributes.
bool is_the_dataclass(PyObject* config) noexcept {
  return Py_TYPE(config)->tp_base == python_type<RateLimitConfigObject>;
}

bool resolve_by_attributes(PyObject* config, ResolvedConfig& out) {
  out.limit = Ref::steal(PyObject_GetAttrString(config, "requests_per_minute"));
  const Ref burst = out.limit ? Ref::steal(PyObject_GetAttrString(config, "burst_size")) : Ref();
  out.window = burst ? Ref::steal(PyObject_GetAttrString(config, "window_seconds")) : Ref();
  Numbers numbers;
  if (!out.window || !read_numbers(out.limit.get(), burst.get(), out.window.get(), numbers)) {
    return false;
  }
  out.native = BucketConfig::make_unchecked(numbers.rpm, numbers.burst, numbers.window);
  const Ref rate = Ref::steal(PyObject_GetAttrString(config, "refill_rate"));
  if (!rate) {
    PyErr_Clear();
    return true;
  }
  return read_refill_rate(rate.get(), out.native);
}

// The keys whose values change are there already, so that a copy has its final size and order.
PyObject* make_template(PyObject* limit, PyObject* window, bool admitted) {
  Ref info = Ref::steal(PyDict_New());
  if (!info || PyDict_SetItem(info.get(), keys_.limit, limit) < 0 ||
      PyDict_SetItem(info.get(), keys_.remaining, Py_None) < 0 ||
      PyDict_SetItem(info.get(), keys_.reset_at, Py_None) < 0 || PyDict_SetItem(info.get(), keys_.window, window) < 0 ||
      (!admitted && PyDict_SetItem(info.get(), keys_.retry_after, Py_None) < 0)) {
    return nullptr;
  }
  return info.release();
}

bool fill(PyObject* info, const InfoValues& values) {
  return PyDict_SetItem(info, keys_.remaining, values.remaining.get()) == 0 &&
         PyDict_SetItem(info, keys_.reset_at, values.reset_at.get()) == 0 &&
         (!values.retry_after || PyDict_SetItem(info, keys_.retry_after, values.retry_after.get()) == 0);
}

}  // namespace

bool resolve_config(PyObject* config, ResolvedConfig& out) {
  if (is_the_dataclass(config) && as_config(config)->fields != nullptr) [[likely]] {
    out.object = as_config(config);
    out.native = out.object->native;
    return true;
  }
  return resolve_by_attributes(config, out);
}

PyObject* make_info(const ResolvedConfig& config, const InfoValues& values) {
  Ref info;
  if (RateLimitConfigObject* object = config.object) [[likely]] {
    PyObject*& cached = values.retry_after ? object->denied_info : object->allowed_info;
    if (cached == nullptr) [[unlikely]] {
      cached = make_template(PyTuple_GET_ITEM(object->fields, kLimitField),
                             PyTuple_GET_ITEM(object->fields, kWindowField), !values.retry_after);
    }
    info = cached != nullptr ? Ref::steal(PyDict_Copy(cached)) : Ref();
  } else {
    info = Ref::steal(make_template(config.limit.get(), config.window.get(), !values.retry_after));
  }
  return info && fill(info.get(), values) ? info.release() : nullptr;
}

bool register_rate_limit_config(PyObject* module) {
  keys_ = {PyUnicode_InternFromString("limit"), PyUnicode_InternFromString("remaining"),
           PyUnicode_InternFromString("reset_at"), PyUnicode_InternFromString("window"),
           PyUnicode_InternFromString("retry_after")};
  return add_type<RateLimitConfigObject>(
      module, {.name = "peercore._core.RateLimitConfigBase", .methods = methods, .members = members});
}

}  // namespace peercore::bindings
