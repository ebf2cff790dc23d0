// The hot path: from a key to a result, without releasing the GIL.
#include <algorithm>
#include <cmath>
#include <iterator>

#include "base/errors.hpp"
#include "base/native_method.hpp"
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
    self->state->ring.settle();
  }
  return raise(error);
}

// ---- checks

// Starts loading the bucket of a key that will be checked soon. A str that was hashed before is the only one whose hash
// can be had without running code.
[[gnu::always_inline]] inline void expect(RateLimiterObject* self, PyObject* key) noexcept {
  if (PyUnicode_CheckExact(key) && reinterpret_cast<PyASCIIObject*>(key)->hash != -1) [[likely]] {
    const auto* text = reinterpret_cast<const char*>(reinterpret_cast<PyASCIIObject*>(key) + 1);
    peercore::prefetch(text + PyUnicode_GET_LENGTH(key));  // its head is loaded already, the end may be a cache line on
    self->state->table.prefetch(static_cast<std::uint64_t>(reinterpret_cast<PyASCIIObject*>(key)->hash));
  }
}

PyObject* admit(RateLimiterObject* self, const LimitRequest& request) {
  const Result<bool> admitted =
      self->state->table.admit(request.key, request.config.native, request.now, request.asked());
  if (!admitted) {
    return refuse(self, request, admitted.error());
  }
  self->state->ring.settle();
  return Py_NewRef(admitted.value() ? Py_True : Py_False);
}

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
  self->state->ring.settle();
  return make_result(self, request, decision.value());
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
      expect(self, PyTuple_GET_ITEM(sequence.get(), i + kAhead));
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

Step to_step(PyObject* value, PyObject** result) noexcept {
  *result = value;
  return value != nullptr ? Step::returned : Step::raised;
}

template <auto Check>
Step run_check(PyObject* const* arguments, PyObject** result) {
  double cost = 1.0;
  return to_step(
      read_cost(arguments[3], cost) ? Check(as_limiter(arguments[0]), arguments[1], arguments[2], cost) : nullptr,
      result);
}

template <auto Allow>
Step run_allow(PyObject* const* arguments, PyObject** result) {
  double cost = 1.0;
  return to_step(read_cost(arguments[2], cost) ? Allow(as_limiter(arguments[0]), arguments[1], cost) : nullptr, result);
}

PyObject* allow_shared_key(RateLimiterObject* self, PyObject* key, double cost) {
  return allow_shared(self, key, cost, std::nullopt);
}

Step run_check_many(PyObject* const* arguments, PyObject** result) {
  double cost = 1.0;
  return to_step(read_cost(arguments[2], cost) ? allow_keys(as_limiter(arguments[0]), arguments[1], cost) : nullptr,
                 result);
}

// On a server the work is the Python coroutine's.
template <auto Embedded, auto Shared>
Step by_store(PyObject* const* arguments, PyObject** result) {
  const LimiterStore store = as_limiter(arguments[0])->store;
  if (store == LimiterStore::embedded) [[likely]] {
    return Embedded(arguments, result);
  }
  return store == LimiterStore::shared ? Shared(arguments, result) : Step::delegate;
}

constexpr auto kRunCheck = by_store<run_check<check_key>, run_check<check_shared>>;
constexpr auto kRunAllow = by_store<run_allow<allow_key>, run_allow<allow_shared_key>>;
constexpr auto kRunCheckMany = by_store<run_check_many, run_check_many>;

// Loads the bucket into the cache between the call and the await.
void expect_key(PyObject* const* arguments) { expect(as_limiter(arguments[0]), arguments[1]); }

constexpr NativeOperation kCheck{
    .name = "rate_limiter.check_rate_limit",
    .run = Guarded<kRunCheck, Step::raised>::call,
    .expect = expect_key,
    .self_type = rate_limiter_type,
    .parameters = {"key", "config", "cost"},
    .required = 1,
    .positional = 2,
};
constexpr NativeOperation kAllow{
    .name = "rate_limiter.allow",
    .run = Guarded<kRunAllow, Step::raised>::call,
    .expect = expect_key,
    .self_type = rate_limiter_type,
    .parameters = {"key", "cost"},
    .required = 1,
    .positional = 2,
};
constexpr NativeOperation kCheckMany{
    .name = "rate_limiter.check_many",
    .run = Guarded<kRunCheckMany, Step::raised>::call,
    .self_type = rate_limiter_type,
    .parameters = {"keys", "cost"},
    .required = 1,
    .positional = 2,
};

// ---- the same without a coroutine

// Orders (name[, second[, third]]) given by position or keyword; `names` ends with null.
bool place(PyObject* const* args, Py_ssize_t count, PyObject* keywords, const char* const* names, PyObject** placed) {
  Py_ssize_t known = 0;
  while (names[known] != nullptr) {
    ++known;
  }
  if (count > known) {
    PyErr_Format(PyExc_TypeError, "takes at most %zd arguments (%zd given)", known, count);
    return false;
  }
  std::copy_n(args, count, placed);
  const Py_ssize_t named = keywords != nullptr ? PyTuple_GET_SIZE(keywords) : 0;
  for (Py_ssize_t i = 0; i < named; ++i) {
    PyObject* keyword = PyTuple_GET_ITEM(keywords, i);
    const auto* found = std::find_if(names, names + known, [keyword](const char* name) {
      return PyUnicode_CompareWithASCIIString(keyword, name) == 0;
    });
    if (found == names + known || placed[found - names] != nullptr) {
      PyErr_Format(PyExc_TypeError, "unexpected or repeated argument %R", keyword);
      return false;
    }
    placed[found - names] = args[count + i];
  }
  if (placed[0] == nullptr) {
    PyErr_Format(PyExc_TypeError, "missing required argument '%s'", names[0]);
    return false;
  }
  return true;
}

template <auto Run>
PyObject* call_now(PyObject* self, PyObject* const* args, Py_ssize_t count, PyObject* keywords,
                   const char* const* names) {
  if (as_limiter(self)->store == LimiterStore::remote) [[unlikely]] {
    PyErr_SetString(PyExc_RuntimeError,
                    "the *_now methods cannot wait for Redis, which has this limiter's buckets: await "
                    "check_rate_limit, allow or check_many, or use an shm:// store");
    return nullptr;
  }
  PyObject* arguments[4] = {self};
  PyObject* result = nullptr;
  return place(args, count, keywords, names, arguments + 1) && Run(arguments, &result) == Step::returned ? result
                                                                                                         : nullptr;
}

PyObject* allow_now(PyObject* self, PyObject* const* args, Py_ssize_t count, PyObject* keywords) {
  return call_now<kRunAllow>(self, args, count, keywords, kAllow.parameters);
}

PyObject* check_now(PyObject* self, PyObject* const* args, Py_ssize_t count, PyObject* keywords) {
  return call_now<kRunCheck>(self, args, count, keywords, kCheck.parameters);
}

PyObject* check_many_now(PyObject* self, PyObject* const* args, Py_ssize_t count, PyObject* keywords) {
  return call_now<kRunCheckMany>(self, args, count, keywords, kCheckMany.parameters);
}

// For a limiter whose server is away: check_now on the buckets of this process.
PyObject* check_local(PyObject* self, PyObject* const* args, Py_ssize_t count) {
  if (count != 3) {
    PyErr_SetString(PyExc_TypeError, "_check_local(key, config, cost)");
    return nullptr;
  }
  double cost = 1.0;
  return read_cost(args[2], cost) ? check_key(as_limiter(self), args[0], args[1], cost) : nullptr;
}

// For acquire(): takes the tokens and returns 0.0, or returns how many seconds until they are there.
PyObject* take(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  RateLimiterObject* self = as_limiter(object);
  LimitRequest request;
  if (count != 2) {
    PyErr_SetString(PyExc_TypeError, "_take(key, cost)");
    return nullptr;
  }
  if (self->store == LimiterStore::shared) {
    return read_cost(args[1], request.cost) ? take_shared(self, args[0], request.cost) : nullptr;
  }
  if (!read_cost(args[1], request.cost) || !prepare(self, args[0], nullptr, request)) {
    return nullptr;
  }
  read_system_clock(self, request);
  const Result<Seconds> wait = self->state->table.take(request.key, request.config.native, request.now, request.cost);
  if (!wait) {
    return refuse(self, request, wait.error());
  }
  self->state->ring.settle();
  return PyFloat_FromDouble(wait.value().count());
}

// For acquire(): a waiter was cancelled before it could use its tokens.
PyObject* give_back(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  RateLimiterObject* self = as_limiter(object);
  LimitRequest request;
  if (count != 2) {
    PyErr_SetString(PyExc_TypeError, "_give_back(key, cost)");
    return nullptr;
  }
  if (self->store == LimiterStore::shared) {
    return read_cost(args[1], request.cost) ? give_back_shared(self, args[0], request.cost) : nullptr;
  }
  request.config_object = config_for(self, args[0], nullptr);
  if (!read_cost(args[1], request.cost) || !request.config_object ||
      !resolve_config(request.config_object.get(), request.config) ||
      !self->state->ring.resolve_known(args[0], request.key)) {
    return nullptr;
  }
  self->state->table.give_back(request.key, request.config.native, request.cost);
  Py_RETURN_NONE;
}

// Called once, when TokenBucketRateLimiter has been defined.
PyObject* bind(PyObject* type, PyObject* /*unused*/) {
  const Ref names = Ref::steal(Py_BuildValue("(s)", "get_config"));
  if (!names || !get_config_guard.watch(reinterpret_cast<PyTypeObject*>(type), names.get())) {
    return nullptr;
  }
  Py_RETURN_NONE;
}

}  // namespace

PyMethodDef rate_limit_check_methods[] = {
    {"check_now", method(Guarded<check_now>::call), METH_FASTCALL | METH_KEYWORDS,
     "check_now($self, /, key, config=None, cost=1)\n--\n\n"
     "check_rate_limit without the await: (allowed, info) for one request. Never waits; safe from any thread."},
    {"allow_now", method(Guarded<allow_now>::call), METH_FASTCALL | METH_KEYWORDS,
     "allow_now($self, /, key, cost=1)\n--\n\n"
     "Take `cost` tokens (int, 1 or more) from the key's bucket; True if they were there. Never waits; safe from any "
     "thread.\n"
     "TypeError for an unhashable key, ValueError for a cost below 1."},
    {"check_many_now", method(Guarded<check_many_now>::call), METH_FASTCALL | METH_KEYWORDS,
     "check_many_now($self, /, keys, cost=1)\n--\n\n"
     "allow_now for each of an iterable of keys, at one reading of the clock; list of bool in the same order."},
    {"_check_local", method(Guarded<check_local>::call), METH_FASTCALL,
     "_check_local(key, config, cost): check_now without the server."},
    {"_take", method(Guarded<take>::call), METH_FASTCALL,
     "_take(key, cost): 0.0 after taking the tokens, else the seconds until they are there."},
    {"_give_back", method(Guarded<give_back>::call), METH_FASTCALL, "_give_back(key, cost): undo a _take."},
    {"_bind", bind, METH_NOARGS | METH_CLASS, "Record the original get_config."},
    {nullptr, nullptr, 0, nullptr}};

void add_rate_limit_operations() {
  add_operation(kCheck);
  add_operation(kAllow);
  add_operation(kCheckMany);
}

}  // namespace peercore::bindings
