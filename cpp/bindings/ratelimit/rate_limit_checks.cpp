// The hot path: from a key to a result, without releasing the GIL.
#include <algorithm>
#include <cmath>
#include <iterator>

#include "base/native_method.hpp"
#include "base/registration.hpp"
#include "peercore/base/prefetch.hpp"
#include "ratelimit/rate_limit_request.hpp"

namespace peercore::bindings {
namespace {

using ratelimit::BucketTable;
using ratelimit::Decision;

RateLimiterObject* as_limiter(PyObject* object) noexcept { return reinterpret_cast<RateLimiterObject*>(object); }

// ---- requests

// A clock callable runs before the key enters the ring, because it may use this limiter itself.
bool read_callable_clock(RateLimiterObject* self, LimitRequest& request) {
  if (self->clock != nullptr && !request.timed) [[unlikely]] {
    request.timed = read_clock(self, request.now);
    return request.timed;
  }
  return true;
}

void read_system_clock(RateLimiterObject* self, LimitRequest& request) {
  if (!request.timed) {
    request.timed = read_clock(self, request.now);
  }
}

// The key comes last: entering the ring is the one step that has to be undone when a later one fails.
[[gnu::always_inline]] inline bool prepare(RateLimiterObject* self, PyObject* key, PyObject* config,
                                           LimitRequest& request) {
  request.config_object = config_for(self, key, config);
  return request.config_object && resolve_config(request.config_object.get(), request.config) &&
         check_waiters(self, key, request.has_waiters) && read_callable_clock(self, request) &&
         self->state->ring.resolve(key, request.key);
}

// A refused key is in no table; an object in the ring must not stay behind for it.
std::nullptr_t refuse(RateLimiterObject* self, const LimitRequest& request, const Error& error) {
  if (!self->state->table.peek(request.key)) {
    self->state->ring.forget(request.key);
    self->state->ring.drop_forgotten();
  }
  return raise(error);
}

// ---- checks

// Starts loading the bucket of a key that will be checked soon. A str that was hashed before is the only one whose hash
// can be had without running code.
[[gnu::always_inline]] inline void prefetch_bucket(RateLimiterObject* self, PyObject* key) noexcept {
  if (PyUnicode_CheckExact(key) && cached_str_hash(key) != -1) [[likely]] {
    // The key's head is loaded already, but its end may be in the next cache line. A wrong address does no harm.
    peercore::prefetch(ascii_of(key).data() + ascii_of(key).size());
    self->state->table.prefetch(static_cast<std::uint64_t>(cached_str_hash(key)));
  }
}

PyObject* admit(RateLimiterObject* self, const LimitRequest& request) {
  const Result<bool> admitted =
      self->state->table.admit(request.key, request.config.native, request.now, request.asked());
  if (!admitted) {
    return refuse(self, request, admitted.error());
  }
  self->state->ring.drop_forgotten();
  return Py_NewRef(admitted.value() ? Py_True : Py_False);
}

PyObject* allow_key(RateLimiterObject* self, PyObject* key, double cost) {
  LimitRequest request;
  request.cost = cost;
  if (!prepare(self, key, nullptr, request)) {
    return nullptr;
  }
  if (!request.timed && self->state->table.admit_early(request.key, request.config.native,
                                                       SystemClock::coarse_monotonic(), request.asked())) {
    return Py_NewRef(Py_True);
  }
  read_system_clock(self, request);
  return admit(self, request);
}

// One reading of the clock serves all keys.
PyObject* allow_keys(RateLimiterObject* self, PyObject* keys, double cost) {
  constexpr Py_ssize_t kAhead = 4;
  if (PyUnicode_Check(keys)) {
    PyErr_SetString(PyExc_TypeError, "keys must be an iterable of keys, not one str");
    return nullptr;
  }
  const Ref sequence = Ref::steal(PySequence_Tuple(keys));
  Seconds now{0.0};
  if (!sequence || !read_clock(self, now)) {
    return nullptr;
  }
  const Py_ssize_t count = PyTuple_GET_SIZE(sequence.get());
  Ref results = Ref::steal(PyList_New(count));
  for (Py_ssize_t i = 0; results && i < count; ++i) {
    if (i + kAhead < count) {
      prefetch_bucket(self, PyTuple_GET_ITEM(sequence.get(), i + kAhead));
    }
    LimitRequest request;
    request.cost = cost;
    request.now = now;
    request.timed = true;
    PyObject* value = nullptr;
    if (self->store == LimiterStore::shared) [[unlikely]] {
      value = allow_shared(self, PyTuple_GET_ITEM(sequence.get(), i), cost, now);
    } else if (prepare(self, PyTuple_GET_ITEM(sequence.get(), i), nullptr, request)) {
      value = self->state->table.admit_early(request.key, request.config.native, now, request.asked())
                  ? Py_NewRef(Py_True)
                  : admit(self, request);
    }
    if (value == nullptr) {
      return nullptr;
    }
    PyList_SET_ITEM(results.get(), i, value);
  }
  return results.release();
}

template <auto Check>
Step run_check(NativeCall& call, PyObject** result) {
  const auto [key, config, given_cost] = call.first<3>();
  double cost = 1.0;
  return return_or_raise(read_cost(given_cost, cost) ? Check(as_limiter(call.self), key, config, cost) : nullptr,
                         result);
}

template <auto Allow>
Step run_allow(NativeCall& call, PyObject** result) {
  const auto [key_or_keys, given_cost] = call.first<2>();
  double cost = 1.0;
  return return_or_raise(read_cost(given_cost, cost) ? Allow(as_limiter(call.self), key_or_keys, cost) : nullptr,
                         result);
}

PyObject* allow_shared_key(RateLimiterObject* self, PyObject* key, double cost) {
  return allow_shared(self, key, cost, std::nullopt);
}

// On a server the work is the Python coroutine's.
template <auto Embedded, auto Shared>
Step by_store(NativeCall& call, PyObject** result) {
  const LimiterStore store = as_limiter(call.self)->store;
  if (store == LimiterStore::embedded) [[likely]] {
    return Embedded(call, result);
  }
  return store == LimiterStore::shared ? Shared(call, result) : Step::delegate;
}

constexpr auto kRunCheck = by_store<run_check<check_key>, run_check<check_shared>>;
constexpr auto kRunAllow = by_store<run_allow<allow_key>, run_allow<allow_shared_key>>;
constexpr auto kRunCheckMany = by_store<run_allow<allow_keys>, run_allow<allow_keys>>;

// Loads the bucket into the cache between the call and the await.
void prefetch_key(NativeCall& call) {
  const auto [key] = call.first<1>();
  prefetch_bucket(as_limiter(call.self), key);
}

constexpr NativeOperation kCheck{
    .name = "rate_limiter.check_rate_limit",
    .run = Guarded<kRunCheck, Step::raised>::call,
    .prefetch = prefetch_key,
    .parameters = {"key", "config", "cost"},
    .required = 1,
    .positional = 2,
};
constexpr NativeOperation kAllow{
    .name = "rate_limiter.allow",
    .run = Guarded<kRunAllow, Step::raised>::call,
    .prefetch = prefetch_key,
    .parameters = {"key", "cost"},
    .required = 1,
    .positional = 2,
};
constexpr NativeOperation kCheckMany{
    .name = "rate_limiter.check_many",
    .run = Guarded<kRunCheckMany, Step::raised>::call,
    .parameters = {"keys", "cost"},
    .required = 1,
    .positional = 2,
};

// ---- the same without a coroutine

// Orders (name[, second[, third]]) given by position or keyword; `names` ends with null.
bool bind_arguments(PyObject* const* args, Py_ssize_t count, PyObject* keywords, const char* const* names,
                    PyObject** bound) {
  Py_ssize_t parameter_count = 0;
  while (names[parameter_count] != nullptr) {
    ++parameter_count;
  }
  if (count > parameter_count) {
    PyErr_Format(PyExc_TypeError, "takes at most %zd arguments (%zd given)", parameter_count, count);
    return false;
  }
  std::copy_n(args, count, bound);
  const Py_ssize_t named = keywords != nullptr ? PyTuple_GET_SIZE(keywords) : 0;
  for (Py_ssize_t i = 0; i < named; ++i) {
    PyObject* keyword = PyTuple_GET_ITEM(keywords, i);
    const auto* found = std::find_if(names, names + parameter_count, [keyword](const char* name) {
      return PyUnicode_CompareWithASCIIString(keyword, name) == 0;
    });
    if (found == names + parameter_count || bound[found - names] != nullptr) {
      PyErr_Format(PyExc_TypeError, "unexpected or repeated argument %R", keyword);
      return false;
    }
    bound[found - names] = args[count + i];
  }
  if (bound[0] == nullptr) {
    PyErr_Format(PyExc_TypeError, "missing required argument '%s'", names[0]);
    return false;
  }
  return true;
}

template <auto Run, const NativeOperation& Operation>
PyObject* call_now(PyObject* self, PyObject* const* args, Py_ssize_t count, PyObject* keywords) {
  if (as_limiter(self)->store == LimiterStore::remote) [[unlikely]] {
    PyErr_SetString(PyExc_RuntimeError,
                    "the *_now methods cannot wait for Redis, which has this limiter's buckets: await "
                    "check_rate_limit, allow or check_many, or use an shm:// store. With @rate_limit, use async def");
    return nullptr;
  }
  NativeCall call{.self = self};
  PyObject* result = nullptr;
  const bool fits = bind_arguments(args, count, keywords, Operation.parameters, call.arguments.data());
  return fits && Run(call, &result) == Step::returned ? result : nullptr;
}

// For acquire(): takes the tokens and returns 0.0, or returns how many seconds until they are there.
PyObject* take(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  RateLimiterObject* self = as_limiter(object);
  LimitRequest request;
  const auto [key, cost] = unpack<2>(args, count);
  if (!check_count("_take", count, 2, 2) || !read_cost(cost, request.cost)) {
    return nullptr;
  }
  if (self->store == LimiterStore::shared) {
    return take_shared(self, key, request.cost);
  }
  if (!prepare(self, key, nullptr, request)) {
    return nullptr;
  }
  read_system_clock(self, request);
  const Result<Seconds> wait = self->state->table.take(request.key, request.config.native, request.now, request.cost);
  if (!wait) {
    return refuse(self, request, wait.error());
  }
  self->state->ring.drop_forgotten();
  return PyFloat_FromDouble(wait.value().count());
}

// Python does the waiting, and keeps the order among those who wait for a key.
Step run_acquire(NativeCall& call, PyObject** result) {
  const RateLimiterObject* self = as_limiter(call.self);
  const auto [key, cost] = call.first<2>();
  const int has_waiters = PyDict_GET_SIZE(self->wait_queues) != 0 ? PyDict_Contains(self->wait_queues, key) : 0;
  if (has_waiters != 0 || self->store == LimiterStore::remote) {
    return has_waiters < 0 ? Step::raised : Step::delegate;
  }
  const std::array arguments{key, cost != nullptr ? cost : Py_GetConstantBorrowed(Py_CONSTANT_ONE)};
  const Ref delay = Ref::steal(take(call.self, arguments.data(), arguments.size()));
  if (delay && PyFloat_AS_DOUBLE(delay.get()) > 0.0) {
    return Step::delegate;
  }
  return return_or_raise(delay ? Py_NewRef(Py_None) : nullptr, result);
}

constexpr NativeOperation kAcquire{
    .name = "rate_limiter.acquire",
    .run = Guarded<run_acquire, Step::raised>::call,
    .parameters = {"key", "cost"},
    .required = 1,
    .positional = 2,
};

// Called once, when TokenBucketRateLimiter has been defined.
PyObject* bind(PyObject* type, PyObject* /*unused*/) {
  return get_config_guard.watch(type, {"get_config"}) ? Py_NewRef(Py_None) : nullptr;
}

PyMethodDef methods[] = {
    {"check_now", method(Guarded<call_now<kRunCheck, kCheck>>::call), METH_FASTCALL | METH_KEYWORDS,
     "check_now($self, /, key, config=None, cost=1)\n--\n\n"
     "check_rate_limit without the await: (allowed, info) for one request. Never waits; safe from any thread."},
    {"allow_now", method(Guarded<call_now<kRunAllow, kAllow>>::call), METH_FASTCALL | METH_KEYWORDS,
     "allow_now($self, /, key, cost=1)\n--\n\n"
     "Take `cost` tokens (int, 1 or more) from the key's bucket; True if they were there. Never waits; safe from any "
     "thread.\n"
     "TypeError for an unhashable key, ValueError for a cost below 1."},
    {"check_many_now", method(Guarded<call_now<kRunCheckMany, kCheckMany>>::call), METH_FASTCALL | METH_KEYWORDS,
     "check_many_now($self, /, keys, cost=1)\n--\n\n"
     "allow_now for each of an iterable of keys, at one reading of the clock; list of bool in the same order."},
    {"_take", method(Guarded<take>::call), METH_FASTCALL,
     "_take(key, cost): 0.0 after taking the tokens, else the seconds until they are there."},
    {"_bind", bind, METH_NOARGS | METH_CLASS, "Record the original get_config."}};

PyMemberDef members[] = {
    {"default_config", T_OBJECT_EX, offsetof(RateLimiterObject, default_config), 0,
     "Configuration of keys without one of their own."},
    {"_configs", T_OBJECT_EX, offsetof(RateLimiterObject, configs), 0, "Mapping of key to configuration."},
    {"_wait_queues", T_OBJECT_EX, offsetof(RateLimiterObject, wait_queues), READONLY, "dict: key -> TokenQueue."}};

}  // namespace

PyObject* check_key(RateLimiterObject* self, PyObject* key, PyObject* config, double cost) {
  LimitRequest request;
  request.cost = cost;
  if (!prepare(self, key, config, request)) {
    return nullptr;
  }
  BucketTable& table = self->state->table;
  if (!request.timed) {
    const auto early = table.check_early(request.key, request.config.native, SystemClock::coarse_monotonic(),
                                         SystemClock::kCoarseLag, request.asked());
    if (early) {
      return make_result(self, request, *early);
    }
  }
  read_system_clock(self, request);
  const Result<Decision> decision = table.check(request.key, request.config.native, request.now, request.asked());
  if (!decision) {
    return refuse(self, request, decision.error());
  }
  self->state->ring.drop_forgotten();
  return make_result(self, request, decision.value());
}

bool register_rate_limiter(PyObject* module) {
  add_operations<RateLimiterObject>({&kCheck, &kAllow, &kCheckMany, &kAcquire});
  if (!add_type<RateLimiterObject>(module, {.name = "peercore._core.RateLimiter",
                                            .create = Guarded<new_object<RateLimiterObject>>::call,
                                            .methods = methods,
                                            .members = members})) {
    return false;
  }
  add_limiter_methods();
  add_store_methods();
  return true;
}

}  // namespace peercore::bindings
