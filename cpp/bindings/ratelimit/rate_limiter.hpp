#pragma once

#include <memory>
#include <optional>

#include "base/key.hpp"
#include "base/native_type.hpp"
#include "peercore/base/clock.hpp"
#include "peercore/ratelimit/bucket_table.hpp"
#include "ratelimit/rate_limit_stores.hpp"

namespace peercore::bindings {

/// Where a limiter's buckets are. The counters are always those of its own table, which also stands in for a server.
enum class LimiterStore : std::uint8_t { embedded, shared, remote };

/// The C++ state that a limiter object owns.
struct LimiterState {
  LimiterState(const Limits& limits, const ratelimit::Rules& rules) : table(limits, rules) {
    table.on_erase([](void* context, const KeyView& key) { static_cast<KeyRing*>(context)->forget(key); }, &ring);
  }
  LimiterState(const LimiterState&) = delete;
  LimiterState& operator=(const LimiterState&) = delete;

  ratelimit::BucketTable table;
  KeyRing ring;
  SystemClock system_clock;
  EpochMap epoch;
  std::unique_ptr<SharedBuckets> shared;  ///< null unless the store is `shared`
  /// The state before a second __init__. Kept, because a key's `__eq__` may have called that in the middle of a check.
  std::unique_ptr<LimiterState> replaced;
};

/// peercore._core.RateLimiter: base of TokenBucketRateLimiter.
///
/// Thread safety: the GIL. No method releases it between reading a bucket and writing it; user code (a clock callable,
/// `__hash__` of a key) runs before the table is touched.
struct RateLimiterObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* weak_references;
  PyObject* default_config;
  PyObject* configs;      // key -> config; a dict unless a caller has put something else there
  PyObject* wait_queues;  // dict: key -> the callers that wait in acquire()
  PyObject* clock;        // callable, or null for the system clocks
  bool integer_retry_after;
  LimiterStore store;
  LimiterState* state;

  auto references() noexcept { return std::array{&default_config, &configs, &wait_queues, &clock}; }
  bool init() {
    default_config = Py_NewRef(Py_None);
    configs = PyDict_New();
    wait_queues = PyDict_New();
    state = new LimiterState(Limits{}, ratelimit::Rules{});
    return configs != nullptr && wait_queues != nullptr;
  }
  int traverse(visitproc visit, void* arg) const { return state != nullptr ? state->ring.traverse(visit, arg) : 0; }
  void clear() {
    clear_references(*this);
    state->table.clear();  // its keys live in the ring
    state->ring.clear();
    default_config = Py_NewRef(Py_None);
  }
  void destroy() const { delete state; }
};

/// One reading of the limiter's clock. False with a Python error set (a clock callable that raised).
[[nodiscard]] bool read_clock(RateLimiterObject* self, Seconds& now);
/// A reading as the epoch time that callers see.
[[nodiscard]] double to_epoch(RateLimiterObject* self, Seconds reading);

/// `check_now` on the buckets of this process. A new reference, or null with a Python error set.
[[nodiscard]] PyObject* check_key(RateLimiterObject* self, PyObject* key, PyObject* config, double cost);

/// A key's bucket as it was last written, in shared memory or in this process. Throws as pybind11's functions do.
[[nodiscard]] std::optional<ratelimit::Bucket> stored_bucket(PyObject* object, PyObject* key);

/// Adds the methods that use pybind11. The hot ones are in rate_limit_checks.cpp.
void add_limiter_methods();

}  // namespace peercore::bindings
