// peercore._core.HttpSender: sends an outbox's webhooks without a task for each.
#include <algorithm>
#include <array>
#include <string>
#include <unordered_set>
#include <utility>
#include <vector>

#include "base/loop_future.hpp"
#include "base/loop_io.hpp"
#include "outbox/lease.hpp"
#include "outbox/schedule.hpp"
#include "peercore/outbox/linked_map.hpp"
#include "peercore/queue/payload.hpp"
#include "peercore/queue/retry_policy.hpp"
#include "pool/http_exchange.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

PyObject *post_once_ = nullptr, *post_keywords_ = nullptr, *idempotency_key_ = nullptr;

// Whether `HttpDeliveryWorker` would send this id as it is. Most ids are UUIDs.
bool is_plain_id(std::string_view id) noexcept {
  return std::all_of(id.begin(), id.end(), [](char each) { return each > ' ' && each <= '~'; });
}

bool is_single_post(py::handle request) noexcept {
  if (!Py_IS_TYPE(request.ptr(), python_type<ExchangeObject>)) {
    return false;
  }
  const PoolCall* const call = exchange_of(request.ptr()).call.get();
  return call != nullptr && call->kind == PoolCall::Kind::single_post;
}

// Whether a circuit breaker may count this outcome against the peer.
bool is_failure_of_peer(const net::HttpExchange& http) noexcept {
  constexpr int kServerError = 500;
  return http.error.has_value() || http.response.status >= kServerError;
}

/// Begins the attempts that a schedule has started, and adds those that get a complete 2xx response to its batch.
///
/// It decides nothing, and knows only success. Every other attempt is *handed over*: `start` and `collect` return it,
/// and the outbox continues it in a task. Each lease that `start` is given leaves in exactly one of these two ways.
///
///   State      Where       Next state
///   in flight  `sending_`  arrived, when its response or failure has come, or it is interrupted
///   arrived    `arrived_`  in the batch or handed over, by `collect`
///
/// The application's `headers` function runs inside `start`, and may do anything, even run the event loop. So no
/// iterator into the two containers is held across a call of Python code. Thread safety: the GIL, on the loop's thread.
class HttpSender final : private Exchange::Listener {
 public:
  /// What the sender shares with its outbox.
  struct Outbox {
    py::object schedule;
    py::object context;  ///< each message gets a copy
    py::object recalls;  ///< a list of those that other threads have made, and that the schedule does not have yet
    py::object now;      ///< the store's clock
  };

  /// See `settings.HttpRoute`.
  struct Route {
    py::object begin;
    py::object pool;  ///< None if every message needs `begin`
    py::object path;
  };

  HttpSender(Outbox outbox, Route route) : outbox_(std::move(outbox)), route_(std::move(route)) {}
  HttpSender(const HttpSender&) = delete;
  HttpSender& operator=(const HttpSender&) = delete;
  ~HttpSender() { clear(); }

  py::list start(const py::list& leases, double now) {
    py::list handed_over;
    for (const py::handle lease : leases) {
      Attempt attempt{.lease = py::reinterpret_borrow<py::object>(lease)};
      if (may_begin(bound_lease(lease), Seconds{now}) && begin(attempt, now)) {
        listen(std::move(attempt));
      } else {
        handed_over.append(attempt.to_python());
      }
    }
    return handed_over;
  }

  [[nodiscard]] bool has_attempts() const noexcept { return !sending_.empty() || !arrived_.empty(); }

  // The future is direct, so that the next requests go out in the same iteration of the loop as the responses came.
  py::object wait() {
    const std::shared_ptr<LoopIo> io = running_io();
    throw_unless(io != nullptr);
    py::object future = waiter_ = steal_or_raise(io->new_future(/*direct=*/true));
    if (!arrived_.empty() || sending_.empty()) {
      wake();
    }
    return future;
  }

  py::list collect(bool may_overlap) {
    outbox::Schedule& schedule = outbox_.schedule.cast<BoundSchedule&>().core;
    py::list handed_over;
    // A failure reaches the circuit breaker only in its task. If the successes that came after it were counted first,
    // scattered failures would look consecutive. So those are handed over too, and their tasks run in order.
    std::unordered_set<outbox::RecipientId> failed;
    for (Attempt& attempt : std::exchange(arrived_, {})) {
      BoundLease& lease = bound_lease(attempt.lease);
      const Exchange& exchange = exchange_of(attempt.request.ptr());
      attempt.age = exchange.age();
      if (is_failure_of_peer(exchange.http())) {
        failed.insert(lease.recipient);
      }
      const bool may_finish = exchange.ready() && !failed.contains(lease.recipient);
      PyObject* result = nullptr;
      const Step step = may_finish ? finish_call(attempt.request.ptr(), &result) : Step::delegate;
      if (step == Step::returned) {
        Py_DECREF(result);
        schedule.sent(lease, attempt.age, /*is_delivered=*/true);
        schedule.add_to_batch(lease, may_overlap);
        continue;
      }
      if (step == Step::raised) {
        attempt.fail();
      }
      handed_over.append(attempt.to_python());
    }
    return handed_over;
  }

  void interrupt(py::handle lease) {
    const auto found =
        std::find_if(sending_.begin(), sending_.end(), [&](const auto& each) { return each.second.lease.is(lease); });
    if (found != sending_.end()) {
      on_ready(*found->first);
    }
  }

  void close() {
    is_closed_ = true;
    while (!sending_.empty()) {
      on_ready(*sending_.begin()->first);
    }
  }

  int traverse(visitproc visit, void* arg) const {
    for (const py::object* each : {&outbox_.schedule, &outbox_.context, &outbox_.recalls, &outbox_.now, &route_.begin,
                                   &route_.pool, &route_.path, &waiter_}) {
      Py_VISIT(each->ptr());
    }
    int result = 0;
    for (const auto& each : sending_) {
      result = result != 0 ? result : each.second.traverse(visit, arg);
    }
    for (const Attempt& each : arrived_) {
      result = result != 0 ? result : each.traverse(visit, arg);
    }
    return result;
  }

  // Only an outbox whose loop was closed leaves requests behind. They end with their connections.
  void clear() {
    is_closed_ = true;
    for (const auto& each : sending_) {
      each.first->listener = nullptr;
    }
    const auto dropped = std::tuple(std::exchange(sending_, {}), std::exchange(arrived_, {}), std::move(waiter_),
                                    std::exchange(route_, {}), std::exchange(outbox_, {}));
  }

 private:
  struct Attempt {
    py::object lease{};
    /// None until it is begun. Then the awaitable that `begin` has returned, or the exception that has ended it.
    py::object request = py::none();
    py::object context = py::none();  ///< None unless the application's code has run in one
    Seconds age{};

    /// Takes the Python error that is set.
    void fail() { request = py::reinterpret_steal<py::object>(take_exception().release()); }
    [[nodiscard]] py::tuple to_python() const { return py::make_tuple(lease, request, context, age.count()); }
    int traverse(visitproc visit, void* arg) const {
      Py_VISIT(lease.ptr());
      Py_VISIT(request.ptr());
      Py_VISIT(context.ptr());
      return 0;
    }
  };

  // A task decides about all other leases, and marks a suspect before it sends it.
  [[nodiscard]] bool may_begin(const outbox::Lease& lease, Seconds now) const {
    const bool is_ours = now < lease.until && !lease.lost;
    const bool may_be_recalled = lease.recalled || py::len(outbox_.recalls) > 0;
    return is_ours && !may_be_recalled && !lease.suspect && !lease.give_up && !is_closed_;
  }

  // Sets the attempt's `request`, and returns whether that is in flight. Updates `now` after the application's code.
  bool begin(Attempt& attempt, double& now) {
    try {
      const BoundLease& lease = bound_lease(attempt.lease);
      if (is_plain(lease)) {
        attempt.request = post(*lease.row, lease.object->recipient_id, payload_of(lease));
      } else {
        attempt.context = steal_or_raise(PyContext_Copy(outbox_.context.ptr()));
        attempt.request = attempt.context.attr("run")(route_.begin, message_of(lease));
        now = outbox_.now().cast<double>();
      }
      // The `headers` function may have run the loop, and so aborted the outbox or renewed the leases.
      if (!is_single_post(attempt.request) || is_closed_ || lease.lost) {
        return false;
      }
      throw_unless(exchange_of(attempt.request.ptr()).start());
      return true;
    } catch (py::error_already_set& error) {
      // The attempt's task will end the loop with these two. A second one would then interrupt the program's cleanup.
      is_closed_ = is_closed_ || error.matches(PyExc_SystemExit) || error.matches(PyExc_KeyboardInterrupt);
      error.restore();
      attempt.fail();
      return false;
    }
  }

  // Whether the row alone describes the request.
  [[nodiscard]] bool is_plain(const BoundLease& lease) const {
    return !route_.pool.is_none() && lease.row && is_plain_id(lease.message_id) &&
           !queue::has_non_finite(std::string_view(payload_of(lease)));
  }

  // What `HttpDeliveryWorker._begin` does without a `headers` function.
  [[nodiscard]] py::object post(const queue::Message& row, PyObject* recipient_id, const py::bytes& body) const {
    const py::dict headers;
    headers[idempotency_key_] = py::str(row.message_id);
    const queue::Scalar limit = row.max_retries.value_or(queue::kDefaultMaxRetries);
    const bool has_attempt_left =
        !std::holds_alternative<std::string>(limit) && !queue::is_last_attempt(row.retry_count, &limit);
    const std::array arguments{route_.pool.ptr(), recipient_id,      body.ptr(),
                               headers.ptr(),     route_.path.ptr(), has_attempt_left ? Py_True : Py_False};
    return steal_or_raise(PyObject_VectorcallMethod(post_once_, arguments.data(), 4, post_keywords_));
  }

  void listen(Attempt attempt) {
    Exchange& exchange = exchange_of(attempt.request.ptr());
    sending_.insert(&exchange) = std::move(attempt);
    exchange.listener = this;
    if (exchange.ready()) {
      on_ready(exchange);
    }
  }

  void on_ready(Exchange& exchange) noexcept override {
    exchange.listener = nullptr;
    arrived_.push_back(std::move(sending_.at(&exchange)));
    sending_.erase(&exchange);
    wake();
  }

  void wake() noexcept {
    if (const py::object waiter = std::move(waiter_)) {
      const SavedError saved;
      set_future_result(waiter.ptr(), Py_None);
    }
  }

  Outbox outbox_;
  Route route_;
  outbox::LinkedMap<Exchange*, Attempt> sending_;
  std::vector<Attempt> arrived_;
  py::object waiter_;  ///< the future of `wait`, until it is done
  bool is_closed_ = false;
};

}  // namespace

[[gnu::cold]] void register_http_sender(py::module_& module) {
  post_once_ = PyUnicode_InternFromString("_post_once");
  idempotency_key_ = PyUnicode_InternFromString("Idempotency-Key");
  post_keywords_ = Py_BuildValue("NN", PyUnicode_InternFromString("path"), PyUnicode_InternFromString("reuse_idle"));
  py::class_<HttpSender>(module, "HttpSender", py::custom_type_setup(&enable_gc<HttpSender>), py::is_final(),
                         "Sends an outbox's webhooks, and hands over every attempt that does not simply succeed.")
      .def(py::init([](py::object schedule, py::object context, py::object recalls, py::object now, py::handle route) {
             return std::make_unique<HttpSender>(
                 HttpSender::Outbox{std::move(schedule), std::move(context), std::move(recalls), std::move(now)},
                 HttpSender::Route{route.attr("begin"), route.attr("pool"), route.attr("path")});
           }),
           py::arg("schedule"), py::arg("context"), py::arg("recalls"), py::arg("now"), py::arg("route"))
      .def("start", &HttpSender::start, "Begin to send, and return the attempts that are handed over.")
      .def("has_attempts", &HttpSender::has_attempts, "Return whether `collect` has yet to end any attempt.")
      .def("wait", &HttpSender::wait, "Return a future that is done when `collect` has something to do.")
      .def("collect", &HttpSender::collect, "Add the deliveries to the batch, and return what is handed over.")
      .def("interrupt", &HttpSender::interrupt, "Have `collect` hand over this lease's attempt as it is.")
      .def("close", &HttpSender::close, "Interrupt all attempts, and begin no more.");
}

}  // namespace peercore::bindings
