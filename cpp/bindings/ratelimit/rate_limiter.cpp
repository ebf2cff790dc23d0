#include "ratelimit/rate_limiter.hpp"

#include <structmember.h>

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>

#include "base/bindings.hpp"
#include "base/registration.hpp"
#include "ratelimit/rate_limit_config.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using ratelimit::Bucket;
using ratelimit::Counters;
using ratelimit::SharedTable;

PyTypeObject* type_ = nullptr;

RateLimiterObject* as_limiter(PyObject* object) noexcept { return reinterpret_cast<RateLimiterObject*>(object); }

// ---- lifetime

PyObject* limiter_new(PyTypeObject* type, PyObject* /*args*/, PyObject* /*kwargs*/) {
  Ref object = Ref::steal(type->tp_alloc(type, 0));
  if (!object) {
    return nullptr;
  }
  RateLimiterObject* self = as_limiter(object.get());
  self->default_config = Py_NewRef(Py_None);
  self->configs = PyDict_New();
  self->wait_queues = PyDict_New();
#if PY_VERSION_HEX < 0x030C0000
  self->dict = PyDict_New();  // CPython 3.11 specialises method calls on such objects only when they have their dict
#endif
  self->state = new LimiterState(Limits{}, ratelimit::Rules{});
  return self->configs != nullptr && self->wait_queues != nullptr ? object.release() : nullptr;
}

int limiter_traverse(PyObject* object, visitproc visit, void* arg) {
  RateLimiterObject* self = as_limiter(object);
  Py_VISIT(self->dict);
  Py_VISIT(self->default_config);
  Py_VISIT(self->configs);
  Py_VISIT(self->wait_queues);
  Py_VISIT(self->clock);
  Py_VISIT(Py_TYPE(object));
  return self->state != nullptr ? self->state->ring.traverse(visit, arg) : 0;
}

int limiter_clear(PyObject* object) {
  RateLimiterObject* self = as_limiter(object);
  Py_CLEAR(self->dict);
  Py_CLEAR(self->default_config);
  Py_CLEAR(self->configs);
  Py_CLEAR(self->wait_queues);
  Py_CLEAR(self->clock);
  // The table goes with the ring that its keys live in: a finalizer that still reaches this object sees an empty
  // limiter.
  self->state->table.clear();
  self->state->ring.clear();
  self->default_config = Py_NewRef(Py_None);
  return 0;
}

void limiter_dealloc(PyObject* object) {
  RateLimiterObject* self = as_limiter(object);
  PyObject_GC_UnTrack(object);
  if (self->weak_references != nullptr) {
    PyObject_ClearWeakRefs(object);
  }
  delete self->state;
  Py_CLEAR(self->dict);
  Py_CLEAR(self->default_config);
  Py_CLEAR(self->configs);
  Py_CLEAR(self->wait_queues);
  Py_CLEAR(self->clock);
  PyTypeObject* type = Py_TYPE(object);
  type->tp_free(object);
  Py_DECREF(type);
}

PyGetSetDef getters[] = {{"__dict__", PyObject_GenericGetDict, PyObject_GenericSetDict, nullptr, nullptr},
                         {nullptr, nullptr, nullptr, nullptr, nullptr}};

PyMemberDef members[] = {
    {"__dictoffset__", T_PYSSIZET, offsetof(RateLimiterObject, dict), READONLY, nullptr},
    {"__weaklistoffset__", T_PYSSIZET, offsetof(RateLimiterObject, weak_references), READONLY, nullptr},
    {"default_config", T_OBJECT_EX, offsetof(RateLimiterObject, default_config), 0,
     "Configuration of keys without one of their own."},
    {"_configs", T_OBJECT_EX, offsetof(RateLimiterObject, configs), 0, "Mapping of key to configuration."},
    {"_wait_queues", T_OBJECT_EX, offsetof(RateLimiterObject, wait_queues), READONLY, "dict: key -> TokenQueue."},
    {nullptr, 0, 0, 0, nullptr}};

PyType_Slot slots[] = {{Py_tp_new, slot(Guarded<limiter_new>::call)},
                       {Py_tp_dealloc, slot(limiter_dealloc)},
                       {Py_tp_traverse, slot(limiter_traverse)},
                       {Py_tp_clear, slot(limiter_clear)},
                       {Py_tp_getset, getters},
                       {Py_tp_members, members},
                       {Py_tp_methods, rate_limit_check_methods},
                       {0, nullptr}};

PyType_Spec spec = {"peercore._core.RateLimiter", sizeof(RateLimiterObject), 0,
                    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots};

// ---- cold methods, through pybind11

ratelimit::BucketTable& table_of(py::handle object) { return limiter_of(object.ptr()).state->table; }

Seconds now_of(RateLimiterObject& self) {
  Seconds now{0.0};
  throw_unless(read_clock(&self, now));
  return now;
}

KeyView known_key(RateLimiterObject& self, py::handle key) {
  KeyView view;
  throw_unless(self.state->ring.resolve_known(key.ptr(), view));
  return view;
}

// Null unless the buckets are in shared memory.
SharedBuckets* shared_of(py::handle object) { return limiter_of(object.ptr()).state->shared.get(); }

SharedTable::Digest digest_of(const SharedBuckets& shared, py::handle key) {
  SharedTable::Digest digest = 0;
  throw_unless(shared.digest(key.ptr(), digest));
  return digest;
}

std::optional<Bucket> peek(py::handle object, py::handle key) {
  if (SharedBuckets* shared = shared_of(object)) {
    std::optional<Bucket> bucket;
    throw_unless(
        shared->locked([&, digest = digest_of(*shared, key)](SharedTable& table) { bucket = table.peek(digest); }));
    return bucket;
  }
  const KeyView view = known_key(limiter_of(object.ptr()), key);
  return table_of(object).peek(view);
}

// Starts with an empty table, as a second __init__ does in v1.2.
void configure(py::handle object, std::optional<std::size_t> max_buckets, const py::object& clock,
               bool integer_retry_after, bool enforce_window, bool exact) {
  RateLimiterObject& self = limiter_of(object.ptr());
  Limits limits;
  limits.max_buckets = max_buckets.value_or(Limits::kUnlimited);
  limits.max_key_bytes = max_buckets ? limits.max_key_bytes : Limits::kUnlimited;
  ratelimit::Rules rules;
  rules.enforce_window = enforce_window;
  rules.slack = exact ? Seconds{0.0} : rules.slack;
  self.integer_retry_after = integer_retry_after;
  Py_XSETREF(self.clock, clock.is_none() ? nullptr : Py_NewRef(clock.ptr()));
  auto state = std::make_unique<LimiterState>(limits, rules);
  state->replaced.reset(self.state);
  self.state = state.release();
  self.store = LimiterStore::embedded;
}

py::list bucket_keys(py::handle object) {
  if (shared_of(object) != nullptr) {
    throw py::type_error("the keys of an shm:// store cannot be listed: it keeps only their digests");
  }
  py::list keys;
  for (const KeyView& view : table_of(object).keys()) {
    const Ref key = Ref::steal(limiter_of(object.ptr()).state->ring.to_object(view));
    throw_unless(key && PyList_Append(keys.ptr(), key.get()) == 0);
  }
  return keys;
}

py::object bucket_get(py::handle object, py::handle key) {
  RateLimiterObject& self = limiter_of(object.ptr());
  now_of(self);  // refreshes the offset to the epoch
  const std::optional<Bucket> bucket = peek(object, key);
  if (!bucket) {
    return py::none();
  }
  return py::make_tuple(bucket->tokens, to_epoch(&self, bucket->last_update), bucket->request_count,
                        to_epoch(&self, bucket->window_start));
}

void bucket_put(py::handle object, py::handle key, py::handle config, double tokens, double last_update,
                std::int64_t count, double window_start) {
  RateLimiterObject& self = limiter_of(object.ptr());
  ResolvedConfig resolved;
  throw_unless(resolve_config(config.ptr(), resolved));
  const Seconds now = now_of(self);
  const auto reading = [&self](double epoch) {
    return self.clock != nullptr ? Seconds{epoch} : self.state->epoch.to_monotonic(Seconds{epoch});
  };
  Bucket bucket(tokens, reading(last_update));
  bucket.window_start = reading(window_start);
  bucket.request_count = static_cast<std::uint32_t>(count);
  if (SharedBuckets* shared = shared_of(object)) {
    const SharedTable::Digest digest = digest_of(*shared, key);
    throw_unless(shared->locked([&](SharedTable& table) { table.put(digest, bucket, resolved.native, now); }));
    return;
  }
  KeyView view;
  throw_unless(self.state->ring.resolve(key.ptr(), view));
  Result<bool> put = self.state->table.put(view, bucket, resolved.native, now);
  self.state->ring.settle();
  value_or_raise(std::move(put));
}

bool bucket_contains(py::handle object, py::handle key) { return peek(object, key).has_value(); }

bool bucket_delete(py::handle object, py::handle key) {
  if (SharedBuckets* shared = shared_of(object)) {
    bool erased = false;
    throw_unless(
        shared->locked([&, digest = digest_of(*shared, key)](SharedTable& table) { erased = table.erase(digest); }));
    return erased;
  }
  const KeyView view = known_key(limiter_of(object.ptr()), key);
  const bool erased = table_of(object).erase(view);
  limiter_of(object.ptr()).state->ring.settle();
  return erased;
}

void bucket_clear(py::handle object) {
  if (SharedBuckets* shared = shared_of(object)) {
    throw_unless(shared->locked([](SharedTable& table) { table.clear(); }));
  }
  table_of(object).clear();
  limiter_of(object.ptr()).state->ring.settle();
}

std::optional<std::uint32_t> sweep(py::handle object, std::uint32_t from, std::uint32_t max_slots, double idle_s) {
  const Seconds now = now_of(limiter_of(object.ptr()));
  std::optional<std::uint32_t> next;
  const auto sweep_table = [&](auto& table) { next = table.sweep(from, max_slots, now, Seconds{idle_s}); };
  if (SharedBuckets* shared = shared_of(object)) {
    throw_unless(shared->locked(sweep_table));
  } else {
    sweep_table(table_of(object));
  }
  limiter_of(object.ptr()).state->ring.settle();
  return next;
}

[[gnu::cold]] void add_cold_methods(py::handle type) {
  const auto def = [type](const char* name, auto function, const char* doc) {
    type.attr(name) = py::cpp_function(function, py::name(name), py::is_method(type), doc);
  };
  def("_configure", &configure, "Takes max_buckets, clock, integer_retry_after, enforce_window, exact.");
  def("_bucket_keys", &bucket_keys, "Return all keys in order of creation.");
  def("_bucket_get", &bucket_get, "Return (tokens, last_update, request_count, window_start) of a key, or None.");
  def("_bucket_put", &bucket_put, "Takes key, config, and the values that _bucket_get returns.");
  def("_bucket_contains", &bucket_contains, "Return whether a key has a bucket.");
  def("_bucket_delete", &bucket_delete, "Drop a bucket; return whether there was one.");
  def("_bucket_clear", &bucket_clear, "Drop all buckets.");
  def(
      "_bucket_count",
      [](py::handle self) {
        return shared_of(self) != nullptr ? shared_of(self)->table.size() : table_of(self).size();
      },
      "Return the number of buckets.");
  def("_sweep", &sweep, "Drop idle, full buckets in a range of slots; return the next slot, or None at the end.");

  const py::object property = py::module_::import("builtins").attr("property");
  const auto def_readonly = [&](const char* name, auto get, const char* doc) {
    type.attr(name) = property(py::cpp_function(get), py::none(), py::none(), doc);
  };
  def_readonly(
      "evicted", [](py::handle self) { return table_of(self).counters().evicted; },
      "int: buckets dropped because the table was at max_buckets.");
  def_readonly(
      "memory_bytes",
      [](py::handle self) {
        return shared_of(self) != nullptr ? shared_of(self)->table.memory_bytes() : table_of(self).memory_bytes();
      },
      "int: bytes that the bucket table holds, key text included.");
  def_readonly(
      "_enforce_window", [](py::handle self) { return table_of(self).rules().enforce_window; }, "bool.");
  def_readonly(
      "max_buckets",
      [](py::handle self) {
        const std::size_t max =
            shared_of(self) != nullptr ? shared_of(self)->table.capacity() : table_of(self).limits().max_buckets;
        return max != Limits::kUnlimited ? std::optional(max) : std::nullopt;
      },
      "int or None: maximum number of buckets.");
  const auto def_counter = [&](const char* name, std::uint64_t Counters::*counter) {
    type.attr(name) =
        property(py::cpp_function([counter](py::handle self) { return table_of(self).counters().*counter; }),
                 py::cpp_function(
                     [counter](py::handle self, std::uint64_t value) { table_of(self).counters().*counter = value; }));
  };
  def_counter("_allowed", &Counters::allowed);
  def_counter("_denied", &Counters::denied);
  def_counter("_cleaned", &Counters::cleaned);
}

}  // namespace

PyTypeObject* rate_limiter_type() noexcept { return type_; }

void throw_unless(bool succeeded) {
  if (!succeeded) {
    throw py::error_already_set();
  }
}

RateLimiterObject& limiter_of(PyObject* object) {
  if (!PyObject_TypeCheck(object, type_)) {
    throw py::type_error("expected a rate limiter, got " + std::string(Py_TYPE(object)->tp_name));
  }
  return *as_limiter(object);
}

bool read_clock(RateLimiterObject* self, Seconds& now) {
  if (self->clock == nullptr) [[likely]] {
    LimiterState& state = *self->state;
    now = state.system_clock.monotonic();
    if (state.epoch.stale(now)) [[unlikely]] {
      state.epoch.observe(now, state.system_clock.wall());
    }
    return true;
  }
  const Ref reading = Ref::steal(PyObject_CallNoArgs(self->clock));
  if (!reading) {
    return false;
  }
  now = Seconds{PyFloat_AsDouble(reading.get())};
  return now.count() != -1.0 || PyErr_Occurred() == nullptr;
}

double to_epoch(RateLimiterObject* self, Seconds reading) {
  return (self->clock != nullptr ? reading : self->state->epoch.to_epoch(reading)).count();
}

bool register_rate_limiter(PyObject* module) {
  add_rate_limit_operations();
  if (!add_type(module, spec, type_)) {
    return false;
  }
  add_cold_methods(reinterpret_cast<PyObject*>(type_));
  add_store_methods(reinterpret_cast<PyObject*>(type_));
  return true;
}

}  // namespace peercore::bindings
