// Limiters whose buckets are outside the process: in shared memory, or on a server that Python talks to.
#include "ratelimit/rate_limit_stores.hpp"

#include <algorithm>
#include <chrono>
#include <limits>
#include <string_view>
#include <tuple>

#include "base/bindings.hpp"
#include "peercore/crypto/siphash.hpp"
#include "ratelimit/rate_limit_request.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using ratelimit::Decision;
using ratelimit::SharedTable;

// The lock is held for less than a microsecond, so only a stopped process keeps it this long.
constexpr std::chrono::seconds kLockTimeout{5};

bool read_limit(RateLimiterObject* self, PyObject* key, PyObject* config, LimitRequest& request) {
  request.config_object = config_for(self, key, config);
  return request.config_object && resolve_config(request.config_object.get(), request.config);
}

// Runs `work(table, digest)` under the lock, once all that could run Python code is done.
template <class Work>
bool on_bucket(RateLimiterObject* self, PyObject* key, PyObject* config, LimitRequest& request, Work&& work) {
  SharedBuckets& shared = *self->state->shared;
  SharedTable::Digest digest = 0;
  return read_limit(self, key, config, request) && check_waiters(self, key, request.has_waiters) &&
         shared.digest(key, digest) && (request.timed || read_clock(self, request.now)) &&
         shared.locked([&](SharedTable& table) { work(table, digest); });
}

bool decide(RateLimiterObject* self, PyObject* key, PyObject* config, LimitRequest& request, Decision& decision) {
  return on_bucket(self, key, config, request, [&](SharedTable& table, SharedTable::Digest digest) {
    decision = table.check(digest, request.config.native, request.now, request.asked());
  });
}

// The caller keeps other processes from opening the file meanwhile.
void use_shared_file(py::handle object, int fd, const std::string& path, std::size_t capacity,
                     const SharedTable::Secret& secret) {
  RateLimiterObject& self = checked_cast<RateLimiterObject>(object);
  if (capacity > SharedTable::kMaxCapacity) {
    throw py::value_error("max_buckets must be at most " + std::to_string(SharedTable::kMaxCapacity));
  }
  auto file = value_or_raise(SharedFile::map(fd, path, SharedTable::bytes_for(capacity)));
  if (SharedTable::is_blank(file->contents())) {
    file->create_lock();
  }
  ratelimit::BucketTable& own = self.state->table;
  const SharedTable table =
      value_or_raise(SharedTable::open(file->contents(), secret, SharedFile::reserve, own.rules(), own.counters()));
  auto shared =
      std::make_unique<SharedBuckets>(SharedBuckets{std::move(file), table, platform::SharedLock::lock_path(path)});
  // No link in a file that was found is followed before it has been rebuilt.
  throw_unless(shared->locked([](SharedTable& found) { found.repair(); }));
  self.state->shared = std::move(shared);
  self.store = LimiterStore::shared;
}

py::tuple remote_request(py::handle object, py::handle key, py::handle config, py::handle cost, bool waits) {
  RateLimiterObject& self = checked_cast<RateLimiterObject>(object);
  LimitRequest request;
  throw_unless(read_cost(cost.ptr(), request.cost) && read_limit(&self, key.ptr(), config.ptr(), request) &&
               (waits || check_waiters(&self, key.ptr(), request.has_waiters)));
  const ratelimit::BucketConfig& limit = request.config.native;
  const ratelimit::Rules& rules = self.state->table.rules();
  if (waits) {
    check(ratelimit::check_can_wait(limit, rules, request.cost));
  }
  const double window_limit = rules.enforce_window ? limit.window_limit : std::numeric_limits<double>::infinity();
  return py::make_tuple(py::handle(request.config_object.get()),
                        py::make_tuple(limit.refill_rate, limit.burst, limit.window.count(), window_limit,
                                       rules.slack.count(), request.asked()));
}

using RemoteDecision = std::tuple<bool, double, double, double, double>;

Decision decision_of(const RemoteDecision& remote) {
  const auto [admitted, tokens, last_update, window_start, count] = remote;
  Decision decision{admitted, ratelimit::Bucket(tokens, Seconds{last_update})};
  decision.bucket.window_start = Seconds{window_start};
  decision.bucket.request_count = count >= 0.0 && count < 0x1p63 ? static_cast<std::int64_t>(count) : 0;
  return decision;
}

py::object remote_result(py::handle object, py::handle config, double cost, const RemoteDecision& remote, bool waits) {
  RateLimiterObject& self = checked_cast<RateLimiterObject>(object);
  LimitRequest request;
  request.cost = cost;
  throw_unless(resolve_config(config.ptr(), request.config));
  const Decision decision = decision_of(remote);
  const bool admitted = decision.admitted;
  ratelimit::BucketTable& own = self.state->table;
  own.counters().allowed += admitted ? 1U : 0U;
  if (waits) {
    return py::float_(
        admitted ? 0.0
                 : ratelimit::wait_after_refusal(decision.bucket, request.config.native, own.rules(), cost).count());
  }
  own.counters().denied += admitted ? 0U : 1U;
  return steal_or_raise(make_result(&self, request, decision, decision.bucket.window_start.count()));
}

// `decision` says whether one request would be admitted, and has the bucket from before that request.
py::object peek_info(RateLimiterObject& self, const LimitRequest& request, Decision decision,
                     double window_start_epoch) {
  if (decision.admitted) {
    decision.bucket.tokens = std::max(decision.bucket.tokens, 1.0);  // the slack admits a token that is not quite whole
  }
  return steal_or_raise(make_result(&self, request, decision, window_start_epoch))[py::int_(1)];
}

py::object remote_peek(py::handle object, py::handle config, const RemoteDecision& remote) {
  LimitRequest request;
  throw_unless(resolve_config(config.ptr(), request.config));
  const Decision decision = decision_of(remote);
  return peek_info(checked_cast<RateLimiterObject>(object), request, decision, decision.bucket.window_start.count());
}

py::object peek_local(py::handle object, py::handle key) {
  RateLimiterObject& self = checked_cast<RateLimiterObject>(object);
  LimitRequest request;
  throw_unless(read_limit(&self, key.ptr(), nullptr, request) && check_waiters(&self, key.ptr(), request.has_waiters) &&
               read_clock(&self, request.now));
  const ratelimit::BucketConfig& config = request.config.native;
  Decision decision{false,
                    stored_bucket(object.ptr(), key.ptr()).value_or(ratelimit::Bucket(config.burst, request.now))};
  ratelimit::refill(decision.bucket, config, request.now);
  ratelimit::Bucket trial = decision.bucket;
  decision.admitted = ratelimit::try_acquire(trial, config, self.state->table.rules(), request.now, request.asked());
  return peek_info(self, request, decision, to_epoch(&self, decision.bucket.window_start));
}

py::object check_local(py::handle object, py::handle key, py::handle config, py::handle cost) {
  double tokens = 1.0;
  throw_unless(read_cost(cost.ptr(), tokens));
  return steal_or_raise(check_key(&checked_cast<RateLimiterObject>(object), key.ptr(), config.ptr(), tokens));
}

// Calls `credit(table, key, config, cost)` on the shared table if there is one, and otherwise on the process's own.
template <class Credit>
void credit_bucket(py::handle object, py::handle key, py::handle cost, Credit credit) {
  RateLimiterObject& self = checked_cast<RateLimiterObject>(object);
  LimitRequest request;
  throw_unless(read_cost(cost.ptr(), request.cost) && read_limit(&self, key.ptr(), nullptr, request));
  if (SharedBuckets* const shared = self.state->shared.get()) {
    SharedTable::Digest digest = 0;
    throw_unless(shared->digest(key.ptr(), digest));
    throw_unless(
        shared->locked([&](SharedTable& table) { credit(table, digest, request.config.native, request.cost); }));
  } else {
    throw_unless(self.state->ring.resolve_known(key.ptr(), request.key));
    credit(self.state->table, request.key, request.config.native, request.cost);
  }
}

// For acquire(): a waiter was cancelled before it could use its tokens.
void give_back(py::handle object, py::handle key, py::handle cost) {
  credit_bucket(object, key, cost, [](auto& table, const auto&... arguments) { table.give_back(arguments...); });
}

void refund_local(py::handle object, py::handle key, py::handle cost) {
  credit_bucket(object, key, cost, [](auto& table, const auto&... arguments) { table.refund(arguments...); });
}

}  // namespace

bool SharedBuckets::digest(PyObject* key, SharedTable::Digest& out) const {
  Ref described;
  if (!KeyRing::is_text(key)) [[unlikely]] {
    const Ref keys = Ref::steal(PyImport_ImportModule("peercore.ratelimit.keys"));
    described = keys ? Ref::steal(PyObject_CallMethod(keys.get(), "describe", "(O)", key)) : Ref();
    key = described.get();
  }
  if (key == nullptr) {
    return false;
  }
  // Equal bytes are different keys in strings of different widths, and in a description.
  const auto width = static_cast<std::size_t>(PyUnicode_KIND(key));
  const SharedTable::Secret& secret = table.secret();
  const std::string_view text(static_cast<const char*>(PyUnicode_DATA(key)),
                              static_cast<std::size_t>(PyUnicode_GET_LENGTH(key)) * width);
  out = std::max<std::uint64_t>(crypto::siphash13({secret[0] ^ (described ? width + 8 : width), secret[1]}, text), 1);
  table.prefetch(out);  // while the clock is read and the lock taken
  return true;
}

bool SharedBuckets::lock() noexcept {
  const SharedFile::Locked locked = file->lock(kLockTimeout);
  if (locked == SharedFile::Locked::timed_out) {
    PyErr_SetString(PyExc_TimeoutError,
                    "the rate limiter's shared memory has been locked for 5 s: continue or end the stopped worker");
    return false;
  }
  if (locked == SharedFile::Locked::failed) {
    PyErr_SetFromErrnoWithFilename(PyExc_OSError, lock_path.c_str());
    return false;
  }
  if (locked == SharedFile::Locked::holder_died) {
    table.repair();  // without memory for it the process ends, and the next one repairs
  }
  return true;
}

PyObject* check_shared(RateLimiterObject* self, PyObject* key, PyObject* config, double cost) {
  LimitRequest request;
  request.cost = cost;
  Decision decision;
  return decide(self, key, config, request, decision) ? make_result(self, request, decision) : nullptr;
}

PyObject* allow_shared(RateLimiterObject* self, PyObject* key, double cost, std::optional<Seconds> now) {
  LimitRequest request;
  request.cost = cost;
  request.timed = now.has_value();
  request.now = now.value_or(Seconds{0.0});
  Decision decision;
  return decide(self, key, nullptr, request, decision) ? Py_NewRef(decision.admitted ? Py_True : Py_False) : nullptr;
}

PyObject* take_shared(RateLimiterObject* self, PyObject* key, double cost) {
  LimitRequest request;
  Result<Seconds> wait = Seconds{0.0};
  if (!on_bucket(self, key, nullptr, request, [&](SharedTable& table, SharedTable::Digest digest) {
        wait = table.take(digest, request.config.native, request.now, cost);
      })) {
    return nullptr;
  }
  return wait ? PyFloat_FromDouble(wait.value().count()) : raise(wait.error());
}

[[gnu::cold]] void add_store_methods() {
  def_method<RateLimiterObject>("_use_shared_file", &use_shared_file,
                                "Takes an open file with its path, and the capacity and secret for an empty one.");
  def_method<RateLimiterObject>(
      "_use_remote", [](py::handle self) { checked_cast<RateLimiterObject>(self).store = LimiterStore::remote; },
      "Leave the async checks to their Python bodies.");
  def_method<RateLimiterObject>("_check_local", &check_local, "Takes key, config, cost: check_now without the server.");
  def_method<RateLimiterObject>("_peek_local", &peek_local, "Takes a key: peek without the server.");
  def_method<RateLimiterObject>("_remote_peek", &remote_peek,
                                "Takes config and the server's decision; returns what peek does.");
  def_method<RateLimiterObject>("_give_back", &give_back, "Takes key and cost, and undoes a _take.");
  def_method<RateLimiterObject>("_refund_local", &refund_local, "Takes key and cost: refund without the server.");
  def_method<RateLimiterObject>(
      "_remote_request", &remote_request,
      "Takes key, config, cost, waits. Return the config, and (rate, burst, window, window limit, slack, cost).");
  def_method<RateLimiterObject>(
      "_remote_result", &remote_result,
      "Takes config, cost, (admitted, tokens, last_update, window_start, request_count), waits. Count it, and return "
      "what check_now does, or _take if the caller waits.");
}

}  // namespace peercore::bindings
