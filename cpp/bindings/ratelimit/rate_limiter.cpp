#include "ratelimit/rate_limiter.hpp"

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>

#include "base/bindings.hpp"
#include "ratelimit/rate_limit_config.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using ratelimit::Bucket;
using ratelimit::Counters;
using ratelimit::SharedTable;

ratelimit::BucketTable& table_of(py::handle object) { return checked_cast<RateLimiterObject>(object).state->table; }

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
SharedBuckets* shared_of(py::handle object) { return checked_cast<RateLimiterObject>(object).state->shared.get(); }

SharedTable::Digest digest_of(const SharedBuckets& shared, py::handle key) {
  SharedTable::Digest digest = 0;
  throw_unless(shared.digest(key.ptr(), digest));
  return digest;
}

// Starts with an empty table, as a second __init__ does in v1.2.
void configure(py::handle object, std::optional<std::size_t> max_buckets, const py::object& clock,
               bool integer_retry_after, bool enforce_window, bool exact) {
  RateLimiterObject& self = checked_cast<RateLimiterObject>(object);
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
    const Ref key = Ref::steal(checked_cast<RateLimiterObject>(object).state->ring.to_object(view));
    throw_unless(key && PyList_Append(keys.ptr(), key.get()) == 0);
  }
  return keys;
}

py::object bucket_get(py::handle object, py::handle key) {
  RateLimiterObject& self = checked_cast<RateLimiterObject>(object);
  now_of(self);  // refreshes the offset to the epoch
  const std::optional<Bucket> bucket = stored_bucket(object.ptr(), key.ptr());
  if (!bucket) {
    return py::none();
  }
  return py::make_tuple(bucket->tokens, to_epoch(&self, bucket->last_update), bucket->request_count,
                        to_epoch(&self, bucket->window_start));
}

void bucket_put(py::handle object, py::handle key, py::handle config, double tokens, double last_update,
                std::int64_t count, double window_start) {
  RateLimiterObject& self = checked_cast<RateLimiterObject>(object);
  ResolvedConfig resolved;
  throw_unless(resolve_config(config.ptr(), resolved));
  const Seconds now = now_of(self);
  const auto reading = [&self](double epoch) {
    return self.clock != nullptr ? Seconds{epoch} : self.state->epoch.to_monotonic(Seconds{epoch});
  };
  Bucket bucket(tokens, reading(last_update));
  bucket.window_start = reading(window_start);
  bucket.request_count = std::max<std::int64_t>(count, 0);
  if (SharedBuckets* shared = shared_of(object)) {
    const SharedTable::Digest digest = digest_of(*shared, key);
    throw_unless(shared->locked([&](SharedTable& table) { table.put(digest, bucket, resolved.native, now); }));
    return;
  }
  KeyView view;
  throw_unless(self.state->ring.resolve(key.ptr(), view));
  Result<bool> put = self.state->table.put(view, bucket, resolved.native, now);
  self.state->ring.drop_forgotten();
  value_or_raise(std::move(put));
}

bool bucket_contains(py::handle object, py::handle key) { return stored_bucket(object.ptr(), key.ptr()).has_value(); }

bool bucket_delete(py::handle object, py::handle key) {
  if (SharedBuckets* shared = shared_of(object)) {
    bool erased = false;
    throw_unless(
        shared->locked([&, digest = digest_of(*shared, key)](SharedTable& table) { erased = table.erase(digest); }));
    return erased;
  }
  const KeyView view = known_key(checked_cast<RateLimiterObject>(object), key);
  const bool erased = table_of(object).erase(view);
  checked_cast<RateLimiterObject>(object).state->ring.drop_forgotten();
  return erased;
}

void bucket_clear(py::handle object) {
  if (SharedBuckets* shared = shared_of(object)) {
    throw_unless(shared->locked([](SharedTable& table) { table.clear(); }));
  }
  table_of(object).clear();
  checked_cast<RateLimiterObject>(object).state->ring.drop_forgotten();
}

std::optional<std::uint32_t> sweep(py::handle object, std::uint32_t from, std::uint32_t max_slots, double idle_s) {
  const Seconds now = now_of(checked_cast<RateLimiterObject>(object));
  std::optional<std::uint32_t> next;
  const auto sweep_table = [&](auto& table) { next = table.sweep(from, max_slots, now, Seconds{idle_s}); };
  if (SharedBuckets* shared = shared_of(object)) {
    throw_unless(shared->locked(sweep_table));
  } else {
    sweep_table(table_of(object));
  }
  checked_cast<RateLimiterObject>(object).state->ring.drop_forgotten();
  return next;
}

}  // namespace

[[gnu::cold]] void add_limiter_methods() {
  def_method<RateLimiterObject>("_configure", &configure,
                                "Takes max_buckets, clock, integer_retry_after, enforce_window, exact.");
  def_method<RateLimiterObject>("_bucket_keys", &bucket_keys, "Return all keys in order of creation.");
  def_method<RateLimiterObject>("_bucket_get", &bucket_get,
                                "Return (tokens, last_update, request_count, window_start) of a key, or None.");
  def_method<RateLimiterObject>("_bucket_put", &bucket_put,
                                "Takes key, config, and the values that _bucket_get returns.");
  def_method<RateLimiterObject>("_bucket_contains", &bucket_contains, "Return whether a key has a bucket.");
  def_method<RateLimiterObject>("_bucket_delete", &bucket_delete, "Drop a bucket; return whether there was one.");
  def_method<RateLimiterObject>("_bucket_clear", &bucket_clear, "Drop all buckets.");
  def_method<RateLimiterObject>(
      "_bucket_count",
      [](py::handle self) {
        return shared_of(self) != nullptr ? shared_of(self)->table.size() : table_of(self).size();
      },
      "Return the number of buckets.");
  def_method<RateLimiterObject>(
      "_sweep", &sweep, "Drop idle, full buckets in a range of slots; return the next slot, or None at the end.");

  const py::handle type(reinterpret_cast<PyObject*>(python_type<RateLimiterObject>));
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
  def_readonly("_enforce_window", [](py::handle self) { return table_of(self).rules().enforce_window; }, "bool.");
  def_readonly(
      "max_buckets",
      [](py::handle self) {
        const std::size_t max =
            shared_of(self) != nullptr ? shared_of(self)->table.capacity() : table_of(self).limits().max_buckets;
        return max != Limits::kUnlimited ? std::optional(max) : std::nullopt;
      },
      "int or None: maximum number of buckets.");
  const auto def_counter = [&](const char* name, std::uint64_t Counters::* counter) {
    type.attr(name) =
        property(py::cpp_function([counter](py::handle self) { return table_of(self).counters().*counter; }),
                 py::cpp_function(
                     [counter](py::handle self, std::uint64_t value) { table_of(self).counters().*counter = value; }));
  };
  def_counter("_allowed", &Counters::allowed);
  def_counter("_denied", &Counters::denied);
  def_counter("_cleaned", &Counters::cleaned);
}

std::optional<Bucket> stored_bucket(PyObject* object, PyObject* key) {
  if (SharedBuckets* shared = shared_of(object)) {
    std::optional<Bucket> bucket;
    throw_unless(
        shared->locked([&, digest = digest_of(*shared, key)](SharedTable& table) { bucket = table.peek(digest); }));
    return bucket;
  }
  const KeyView view = known_key(checked_cast<RateLimiterObject>(object), key);
  return table_of(object).peek(view);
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

}  // namespace peercore::bindings
