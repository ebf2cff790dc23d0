#include "base/loop_io.hpp"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/bindings.hpp"
#include "base/errors.hpp"
#include "base/gil.hpp"
#include "base/loop_future.hpp"
#include "peercore/net/blocking_pool.hpp"

namespace peercore::bindings {
namespace {

constexpr std::size_t kMaxEvents = 64;
// How long a nested run of the loop may wait for output that the enclosing batch defers. A busy loop pays one empty
// iteration in this time.
constexpr Seconds kNestingDelay{5e-3};
// How long `drain` goes on with what is ready in shared memory, while the loop's other work waits.
constexpr Seconds kMaxMemoryTurnsTime{50e-6};

// Python functions, imported on first use.
PyObject* get_running_loop_ = nullptr;
PyObject* io_of_ = nullptr;
PyObject* log_accept_failure_ = nullptr;

// The LoopIo used last, nearly always that of the running loop. It is weak, or a loop's sockets would outlive it.
std::weak_ptr<LoopIo> last_used_;

/// Replaces the current context with a copy for its lifetime. The loop enters the reader callback's context for every
/// call, which fails if a call further up the stack is still in it.
class ContextCopy {
 public:
  ContextCopy() noexcept : original_(Ref::share(current_context())), copy_(Ref::steal(PyContext_CopyCurrent())) {
    if (!original_ || !copy_ || !replace(original_, copy_)) {  // called by hand, in the thread's own context
      PyErr_Clear();
      original_ = Ref();
    }
  }
  ContextCopy(const ContextCopy&) = delete;
  ContextCopy& operator=(const ContextCopy&) = delete;
  ~ContextCopy() {
    if (original_) {
      replace(copy_, original_);
    }
  }

 private:
  static bool replace(const Ref& current, const Ref& other) noexcept {
    return PyContext_Exit(current.get()) == 0 && PyContext_Enter(other.get()) == 0;
  }

  Ref original_;
  Ref copy_;
};

// Null with a Python error set.
Ref running_loop() noexcept {
  return import_cached(get_running_loop_, "asyncio.events", "get_running_loop") != nullptr
             ? Ref::steal(PyObject_CallNoArgs(get_running_loop_))
             : Ref();
}

// False with a Python error set.
bool log_accept_failure(const net::LoopDriver::AcceptFailure& failure) noexcept {
  if (import_cached(log_accept_failure_, "peercore.base.open_files", "log_accept_failure") == nullptr) {
    return false;
  }
  const Ref address = Ref::steal(PyUnicode_DecodeFSDefault(failure.address.c_str()));
  return address && Ref::steal(PyObject_CallFunction(log_accept_failure_, "Oi", address.get(), failure.number));
}

}  // namespace

std::shared_ptr<LoopIo> LoopIo::create(PyObject* loop, std::shared_ptr<const Clock> clock) {
  std::shared_ptr<LoopIo> made(new LoopIo(loop));
  made->weak_loop_ = Ref::steal(PyWeakref_NewRef(loop, nullptr));
  made->wakeups_ = Ref::steal(new_wakeups(*made));
  if (!made->weak_loop_ || !made->wakeups_) {
    return nullptr;
  }
  static std::uint64_t last_serial = 0;  // guarded by the GIL
  made->serial_ = ++last_serial;
  made->clock_ = clock != nullptr ? std::move(clock) : std::make_shared<SystemClock>();
  auto driver = net::LoopDriver::create(*made->clock_);
  if (!driver) {
    raise(driver.error());
    return nullptr;
  }
  made->driver_ = std::move(driver).value();
  made->http_ = std::make_unique<net::HttpLoop>(*made->driver_, net::Dialer(*made->driver_, net::Resolver::shared()));
  return made;
}

LoopIo::~LoopIo() {
  close();
  if (wakeups_) {
    forget_observer(wakeups_.get());
  }
}

// A lone Task has no other to send together with, so its requests go out at once. It then usually needs no nesting
// guard, which would wake an idle process a second time.
void LoopIo::begin_batch(std::size_t wakeups) noexcept {
  is_lone_batch_ = wakeups == 1 && state_ != State::batch_due;
  if (is_lone_batch_) {
    state_ = State::batch;
  } else {
    guard_against_nesting();
    open_batch();
  }
}

// Nothing tells us when code in the batch runs the loop again (nest_asyncio). The timer makes such a nested run call
// `drain`, which sends the held output. The timer is never cancelled, so that consecutive batches share it.
void LoopIo::guard_against_nesting() noexcept {
  if (!driver_->timers().is_scheduled(nesting_guard_)) {
    nesting_guard_ = driver_->schedule(now() + kNestingDelay, *this);
  }
}

void LoopIo::open_batch() noexcept {
  state_ = State::batch;
  http_->cork();
}

void LoopIo::end_batch() noexcept {
  const std::shared_ptr<LoopIo> self = shared_from_this();
  is_lone_batch_ = false;
  if (state_ == State::batch) {  // a nested run of the loop may have ended it, and made another one due
    state_ = State::idle;
  }
  http_->uncork();
  for (std::size_t i = 0; i < clients_.size(); ++i) {  // by index, because a client may be removed meanwhile
    clients_[i]->after_batch();
  }
}

void LoopIo::want_batch() noexcept {
  if (is_lone_batch_) {
    guard_against_nesting();
  } else if (state_ == State::turn) {
    state_ = State::batch_due;  // `run_turn` opens it
  } else if (state_ == State::idle && has_loop()) {
    state_ = State::batch_due;
    run_batch_soon(wakeups_.get(), loop_);
  }
}

// Runs the clients' handlers as one batch, so that their responses are sent together. Tasks that the handlers wake
// are stepped in this loop iteration too.
bool LoopIo::notify_clients() {
  PEERCORE_ASSERT(state_ == State::idle || state_ == State::batch_due);
  if (state_ == State::batch_due || clients_have_events()) {  // or the guard's own turn would set it again, for ever
    guard_against_nesting();
  }
  open_batch();
  begin_turn(wakeups_.get());
  bool ok = true;
  for (std::size_t i = 0; ok && i < clients_.size(); ++i) {
    ok = clients_[i]->after_turn();
  }
  if (!ok) {
    want_turn();  // for the remaining clients
  }
  {
    const SavedError saved;
    end_batch();
  }
  return ok && end_turn(wakeups_.get(), loop_);
}

bool LoopIo::clients_have_events() const noexcept {
  return std::any_of(clients_.begin(), clients_.end(), [](const auto* each) { return each->has_pending_events(); });
}

bool LoopIo::has_loop() const noexcept {
  PyObject* found = nullptr;
  return weak_loop_ && PyWeakref_GetRef(weak_loop_.get(), &found) == 1 && Ref::steal(found);
}

bool LoopIo::is_running() const noexcept {
  if (state_ == State::batch && on_own_thread()) [[likely]] {  // saves a call into asyncio
    return true;
  }
  const Ref loop = running_loop();
  PyErr_Clear();
  return loop && is_for(loop.get());
}

PyObject* LoopIo::new_future(bool direct) const {
  if (!has_loop()) {
    PyErr_SetString(PyExc_RuntimeError, "Event loop is closed");
    return nullptr;
  }
  return new_loop_future(loop_, wakeups_.get(), direct);
}

void LoopIo::wake(Wakeup wakeup) noexcept {
  if (has_loop()) {
    wake_soon(wakeups_.get(), loop_, std::move(wakeup));
  }
}

bool LoopIo::drain() {
  if (state_ == State::batch) [[unlikely]] {  // a nested run of the loop
    end_batch();
  }
  const ContextCopy context;
  awake_.emplace(*driver_);
  std::size_t events = 0;
  bool ok = run_turn(events, kMaxEvents);
  // Between two nodes of this loop the next message is there already. Reading it now saves a wake-up.
  if (driver_->has_memory_input()) {
    for (const Seconds end = now() + kMaxMemoryTurnsTime; ok && driver_->has_memory_input() && now() < end;) {
      ok = run_turn(events, net::LoopDriver::kMemoryOnly);
    }
  }
  ok = ok && (linger_ <= Seconds{0} || busy_poll());
  awake_.reset();
  if (const auto failure = driver_->pop_accept_failure()) [[unlikely]] {
    ok = ok && log_accept_failure(*failure);
  }
  return ok;
}

// Busy-polls until no event has come for `linger_`.
bool LoopIo::busy_poll() {
  constexpr Seconds kMaxPollTime{1e-3};  // the loop's other work waits meanwhile
  const Seconds start = now();
  bool ok = true;
  std::size_t events = 0;
  for (Seconds last_event = start; ok && now() < std::min(last_event + linger_, start + kMaxPollTime);) {
    ok = run_turn(events, driver_->poll_briefly() ? net::LoopDriver::kMemoryOnly : kMaxEvents);
    last_event = events > 0 ? now() : last_event;
  }
  return ok;
}

bool LoopIo::run_turn(std::size_t& events, std::size_t max_events) {
  PEERCORE_ASSERT(state_ != State::batch && !http_->corked);
  begin_turn(wakeups_.get());
  state_ = state_ == State::batch_due ? State::batch_due : State::turn;
  events = driver_->turn(max_events);
  state_ = state_ == State::batch_due ? State::batch_due : State::idle;
  if (!end_turn(wakeups_.get(), loop_)) {
    want_turn();  // for the clients
    return false;
  }
  return (clients_.empty() && state_ == State::idle) || notify_clients();
}

void LoopIo::add_client(LoopClient& client) {
  PEERCORE_ASSERT(std::find(clients_.begin(), clients_.end(), &client) == clients_.end());
  clients_.push_back(&client);
  linger_ = std::max(linger_, client.linger());
}

void LoopIo::remove_client(LoopClient& client) noexcept {
  std::erase(clients_, &client);
  linger_ = Seconds{0};
  for (const LoopClient* const each : clients_) {
    linger_ = std::max(linger_, each->linger());
  }
}

void LoopIo::spin(const std::function<bool()>& pending, Seconds max_time) {
  const bool corked = http_->corked;
  http_->uncork();
  const net::LoopDriver::Awake awake(*driver_);
  const Seconds end = now() + max_time;
  driver_->turn();
  while (pending() && now() < end) {
    driver_->turn(driver_->poll_briefly() ? net::LoopDriver::kMemoryOnly : net::Poller::kMaxEvents);
  }
  http_->corked = corked;
  if (clients_have_events()) {
    want_turn();
  }
}

void LoopIo::close() {
  if (std::exchange(closed_, true)) {
    return;
  }
  while (!origins_.empty()) {
    close_origin(origins_.begin()->first, {Errc::connection_lost, "the event loop was closed"});
  }
  while (!clients_.empty()) {  // closing a client may remove others
    LoopClient* const client = clients_.back();
    clients_.pop_back();
    client->on_close();
  }
}

net::HttpOrigin* LoopIo::find_origin(std::uint64_t peer) const noexcept {
  const auto found = origins_.find(peer);
  return found != origins_.end() ? found->second.get() : nullptr;
}

void LoopIo::close_origin(std::uint64_t peer, const Error& error) {
  // The origin leaves the map first, because a callback that the close triggers may create it again.
  if (const auto origin = origins_.extract(peer)) {
    origin.mapped()->close(error);
  }
}

std::shared_ptr<LoopIo> running_io() {
  const Ref loop = running_loop();
  if (!loop) {
    return nullptr;
  }
  std::shared_ptr<LoopIo> found = last_used_.lock();
  if (found != nullptr && !found->closed() && found->is_for(loop.get())) [[likely]] {
    return found;
  }
  const Ref object = import_cached(io_of_, "peercore.base.loop_io", "io_of") != nullptr
                         ? Ref::steal(PyObject_CallOneArg(io_of_, loop.get()))
                         : Ref();
  if (!object) {
    return nullptr;
  }
  found = pybind11::handle(object.get()).cast<std::shared_ptr<LoopIo>>();
  last_used_ = found;
  return found;
}

[[gnu::cold]] void register_loop_io(pybind11::module_& module) {
  module.def("close_io_threads", &net::BlockingPool::close_shared, pybind11::call_guard<ReleasedGil>(),
             "Stop the DNS threads. The next lookup starts them again.");
  pybind11::class_<ManualClock, std::shared_ptr<ManualClock>>(module, "ManualClock", "A clock that a simulation sets.")
      .def(pybind11::init<>())
      .def(
          "advance_to", [](ManualClock& self, double when) { self.advance(Seconds{when} - self.monotonic()); },
          pybind11::arg("when"), "Set the monotonic time.");
  pybind11::class_<LoopIo, std::shared_ptr<LoopIo>>(
      module, "LoopIo", "The native sockets and timers of one event loop. Made and kept by peercore.base.loop_io.")
      .def(pybind11::init([](const pybind11::object& loop, std::shared_ptr<ManualClock> clock) {
             std::shared_ptr<LoopIo> made = LoopIo::create(loop.ptr(), std::move(clock));
             if (made == nullptr) {
               throw pybind11::error_already_set();
             }
             return made;
           }),
           pybind11::arg("loop"), pybind11::arg("clock") = nullptr)
      .def("fileno", &LoopIo::fd, "Return the descriptor that is readable while there is something to do.")
      .def(
          "next_deadline", [](const LoopIo& self) { return self.next_deadline().value_or(Seconds{HUGE_VAL}).count(); },
          "Return when the earliest timer is due, or infinity.")
      .def("has_posted_work", &LoopIo::has_posted_work, "Return whether work has been posted for the next `drain`.")
      .def(
          "drain",
          [](LoopIo& self) {
            if (!self.drain()) {
              throw pybind11::error_already_set();
            }
          },
          "Do what is ready, without waiting.")
      .def(
          "new_future", [](const LoopIo& self, bool direct) { return steal_or_raise(self.new_future(direct)); },
          pybind11::arg("direct") = false, "Return a LoopFuture for the caller to complete.")
      .def("close", &LoopIo::close, "Close every connection; requests in flight fail.")
      .def_property_readonly("closed", &LoopIo::closed, "Whether it was closed.");
}

}  // namespace peercore::bindings
