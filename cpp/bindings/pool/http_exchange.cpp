#include "pool/http_exchange.hpp"

#include <algorithm>
#include <cmath>
#include <functional>
#include <utility>

#include "base/errors.hpp"
#include "base/loop_future.hpp"
#include "base/registration.hpp"
#include "peercore/base/assert.hpp"
#include "peercore/wire/http/field.hpp"

namespace peercore::bindings {
namespace {

std::optional<Seconds> deadline(Seconds now, double timeout) {
  return timeout > 0.0 && std::isfinite(timeout) ? std::optional(now + Seconds{timeout}) : std::nullopt;
}

void abandon(Exchange& self) {
  if (self.call != nullptr) {
    abandon_call(*self.call);
  }
}

}  // namespace

// ---- Exchange

Exchange::Exchange(PyObject* self, std::shared_ptr<HttpPeer> peer, net::HttpRequest request, std::string target,
                   double connect_timeout, double total_timeout)
    : self_(self),
      peer_(std::move(peer)),
      http_(std::move(request), {}, *this),
      target_(std::move(target)),
      connect_timeout_(connect_timeout),
      total_timeout_(total_timeout) {
  http_.settings = &peer_->settings();
}

Exchange::~Exchange() {
  PEERCORE_ASSERT(stage_ != Stage::in_flight);
  cancel();
}

bool Exchange::start() {
  if (started()) {
    return true;
  }
  stage_ = Stage::ended;  // unless there is an origin
  origin_ = peer_->origin(driver_);
  if (origin_ == nullptr) {
    return false;
  }
  const Seconds now = started_at_ = driver_->now();
  http_.deadlines.connect_by = deadline(now, connect_timeout_);
  http_.deadlines.done_by = deadline(now, total_timeout_);
  PEERCORE_ASSERT(!http_.pending() && !http_.done());
  stage_ = Stage::in_flight;
  driver_->count_in_flight(1);
  Py_INCREF(self_);
  origin_->submit(http_, now);  // may finish at once, and then has released the reference
  return true;
}

void Exchange::cancel() {
  if (http_.pending()) {
    origin_->cancel(http_);
  }
  release();
}

void Exchange::release() noexcept {
  if (stage_ == Stage::in_flight) {
    stage_ = Stage::ended;
    driver_->count_in_flight(-1);
    Py_DECREF(self_);
  }
}

void Exchange::on_progress(net::HttpExchange& /*exchange*/) noexcept {
  if (http_.done() && !http_.error && !http_.request.only_connect) {
    peer_->latency().record(elapsed());
  }
  // Waking another thread's loop releases the GIL, and its Task may cancel and drop this meanwhile.
  const Ref self = Ref::share(self_);
  if (driver_->on_own_thread()) [[likely]] {
    wake();
  } else {
    wake_on_own_loop();
  }
  if (http_.done()) {
    release();
  }
}

char* Exchange::room_for_body(std::size_t size) noexcept {
  const SavedError saved;
  // A slow peer fills little of a stream's room before it is taken, so its pages are not touched in advance.
  Ref room = http_.request.streaming ? new_untouched_bytes(size) : new_large_bytes(size);
  if (!room) {
    return nullptr;  // the body is then received the usual way
  }
  large_body_ = std::move(room);
  return PyBytes_AS_STRING(large_body_.get());
}

void Exchange::gather() {
  const Ref earlier_room = Ref::share(large_body_.get());
  is_gathering_ = net::HttpOrigin::gather_body(http_);
}

bool Exchange::is_gathering() const noexcept {
  return is_gathering_ && http_.pending() && http_.response.in_room < http_.response.room.size();
}

PyObject* Exchange::take() {
  is_gathering_ = false;
  net::HttpResponse& response = http_.response;
  if (!response.room.empty() && (http_.request.streaming || !http_.pending())) {
    const std::size_t received = response.in_room;
    const bool whole = received == response.room.size();
    response.room = {};
    const Ref all = std::move(large_body_);
    if (http_.pending()) {
      static_cast<void>(origin_->take_body(http_));  // resumes reading, which may ask for the next room at once
    }
    return whole ? Py_NewRef(all.get())
                 : PyBytes_FromStringAndSize(PyBytes_AS_STRING(all.get()), static_cast<Py_ssize_t>(received));
  }
  const std::string taken = http_.pending() ? origin_->take_body(http_) : std::exchange(response.body, {});
  return PyBytes_FromStringAndSize(taken.data(), static_cast<Py_ssize_t>(taken.size()));
}

void Exchange::send(std::string_view bytes, bool last) {
  if (http_.pending()) {
    origin_->send(http_, bytes, last);
  }
}

// A future may be done already, if its Task was cancelled.
void Exchange::wake() noexcept {
  if (listener != nullptr && ready()) {
    listener->on_ready(*this);
  }
  const bool over = submission.future && http_.done();
  const Ref waiting = over ? Ref() : std::move(future);
  const Ref uploading = drain && (http_.done() || http_.unsent() == 0) ? std::move(drain) : Ref();
  const Ref watching = http_.done() ? std::move(end) : Ref();
  if (!waiting && !over && !uploading && !watching) {
    return;
  }
  const SavedError saved;
  if (over) {
    driver_->wake(std::move(submission));
  }
  for (PyObject* each : {waiting.get(), uploading.get(), watching.get()}) {
    if (each != nullptr) {
      set_future_result(each, Py_None);
    }
  }
}

void Exchange::wake_on_own_loop() noexcept {
  const SavedError saved;  // also drops the error of a closed loop, which has no waiter left
  if (PyObject* loop = driver_->loop()) {
    const Ref wake = Ref::steal(PyObject_GetAttrString(self_, "_wake"));
    const Ref scheduled = wake ? Ref::steal(PyObject_CallMethod(loop, "call_soon_threadsafe", "O", wake.get())) : Ref();
  }
}

PyObject* Exchange::progress(bool at_once) { return wait_in(future, at_once); }

PyObject* Exchange::drained() {
  return drain && !is_future_done(drain.get()) ? Py_NewRef(drain.get()) : wait_in(drain, false);
}

PyObject* Exchange::ended() { return end ? Py_NewRef(end.get()) : wait_in(end, false); }

PyObject* Exchange::wait_in(Ref& waiter, bool at_once) {
  // The next iteration of the loop lets the Tasks of several responses send together. A lone one gains nothing by it,
  // and nor does the reader of a stream.
  const bool is_stream = http_.request.streaming && http_.head_arrived();
  const bool direct = is_stream || (call != nullptr && driver_->in_flight() == 1);
  Ref made = Ref::steal(driver_->new_future(direct));
  if (!made) {
    return nullptr;
  }
  waiter = Ref::share(made.get());
  if (at_once || http_.done()) {
    wake();
  }
  return made.release();
}

PyObject* Exchange::submit(PyObject* callback) {
  if (!start()) {
    return nullptr;
  }
  Ref outcome = Ref::steal(driver_->new_future());
  submission = {Ref::share(callback), Ref::steal(PyContext_CopyCurrent()), Ref::share(outcome.get())};
  if (!outcome || !submission.context) {
    submission = {};
    return nullptr;
  }
  set_future_source(outcome.get(), self_);
  wake();  // it may be done already
  return outcome.release();
}

int Exchange::traverse(visitproc visit, void* arg) const {
  if (call != nullptr) {
    for (PyObject* each : call->references()) {
      Py_VISIT(each);
    }
  }
  Py_VISIT(continuation.get());
  Py_VISIT(future.get());
  Py_VISIT(drain.get());
  Py_VISIT(end.get());
  Py_VISIT(submission.future.get());
  return 0;
}

void ExchangeObject::clear() const {
  abandon(*exchange);
  exchange->call.reset();
  exchange->continuation = Ref();
  exchange->future = Ref();
  exchange->drain = Ref();
  exchange->end = Ref();
  exchange->submission = {};
}

void ExchangeObject::destroy() const {
  abandon(*exchange);
  delete exchange;
}

Exchange& exchange_of(PyObject* object) noexcept { return *reinterpret_cast<ExchangeObject*>(object)->exchange; }

PyObject* new_exchange(std::shared_ptr<HttpPeer> peer, net::HttpRequest request, std::string target,
                       double connect_timeout, double total_timeout) {
  ExchangeObject* object = new_untracked<ExchangeObject>();
  if (object == nullptr) {
    return nullptr;
  }
  object->exchange = new Exchange(reinterpret_cast<PyObject*>(object), std::move(peer), std::move(request),
                                  std::move(target), connect_timeout, total_timeout);
  PyObject_GC_Track(object);
  return reinterpret_cast<PyObject*>(object);
}

namespace {

// ---- awaiting

PySendResult step_continuation(Exchange& self, PyObject** result) {
  const PySendResult outcome = PyIter_Send(self.continuation.get(), Py_None, result);
  if (outcome != PYGEN_NEXT) {
    self.continuation = Ref();
  }
  return outcome;
}

PySendResult finish(PyObject* object, PyObject** result) {
  Exchange& self = exchange_of(object);
  if (self.call == nullptr) {
    *result = Py_NewRef(Py_None);
    return PYGEN_RETURN;
  }
  switch (finish_call(object, result)) {
    case Step::returned:
      return PYGEN_RETURN;
    case Step::raised:
      return PYGEN_ERROR;
    default:
      break;
  }
  self.continuation = Ref::steal(continue_call(object));
  return self.continuation ? step_continuation(self, result) : PYGEN_ERROR;
}

PySendResult exchange_send(PyObject* object, PyObject* /*value*/, PyObject** result) {
  Exchange& self = exchange_of(object);
  *result = nullptr;
  if (self.continuation) {
    return step_continuation(self, result);
  }
  if (!self.start()) {
    return PYGEN_ERROR;
  }
  if (self.ready()) {
    return finish(object, result);
  }
  const Ref waiting = Ref::steal(self.progress(false));
  if (!waiting) {
    return PYGEN_ERROR;
  }
  // Cancelling the Task ends the request at once: until its next step a free connection might still send it.
  set_future_source(waiting.get(), object);
  *result = yield_future(waiting.get());
  return PYGEN_NEXT;
}

PyObject* method_throw(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  Exchange& self = exchange_of(object);
  if (!check_count("throw", count, 1, 3)) {
    return nullptr;
  }
  if (self.continuation) {
    const Ref thrower = Ref::steal(PyObject_GetAttrString(self.continuation.get(), "throw"));
    return thrower ? PyObject_Vectorcall(thrower.get(), args, static_cast<std::size_t>(count), nullptr) : nullptr;
  }
  const Ref keep = Ref::share(object);
  self.cancel();
  abandon(self);
  return raise_thrown(args, count);
}

PyObject* method_close(PyObject* object, PyObject* /*unused*/) {
  Exchange& self = exchange_of(object);
  const Ref keep = Ref::share(object);
  const Ref inner = std::move(self.continuation);
  self.cancel();
  abandon(self);
  const Ref closed = inner ? Ref::steal(PyObject_CallMethod(inner.get(), "close", nullptr)) : Ref::share(Py_None);
  return closed ? Py_NewRef(Py_None) : nullptr;
}

// ---- methods and attributes

PyObject* method_start(PyObject* object, PyObject* /*unused*/) {
  return exchange_of(object).start() ? Py_NewRef(Py_None) : nullptr;
}

PyObject* method_cancel(PyObject* object, PyObject* /*unused*/) {
  const Ref keep = Ref::share(object);
  Exchange& self = exchange_of(object);
  self.cancel();
  abandon(self);
  const Wakeup dropped = std::move(self.submission);
  self.wake();  // another Task may be reading the response
  Py_RETURN_NONE;
}

PyObject* method_take(PyObject* object, PyObject* /*unused*/) { return exchange_of(object).take(); }

PyObject* method_gather(PyObject* object, PyObject* /*unused*/) {
  exchange_of(object).gather();
  Py_RETURN_NONE;
}

bool check_started(const Exchange& self) {
  if (!self.started()) {
    PyErr_SetString(PyExc_RuntimeError, "the exchange has not been started");
  }
  return self.started();
}

PyObject* method_progress(PyObject* object, PyObject* /*unused*/) {
  Exchange& self = exchange_of(object);
  if (!check_started(self)) {
    return nullptr;
  }
  if (self.future && !is_future_done(self.future.get())) {
    PyErr_SetString(PyExc_RuntimeError, "another Task is reading this response");
    return nullptr;
  }
  return self.progress(!self.is_gathering() && !self.http().response.content().empty());
}

PyObject* method_ended(PyObject* object, PyObject* /*unused*/) {
  return check_started(exchange_of(object)) ? exchange_of(object).ended() : nullptr;
}

PyObject* text(std::string_view bytes) {
  return PyUnicode_DecodeUTF8(bytes.data(), static_cast<Py_ssize_t>(bytes.size()), "surrogateescape");
}

PyObject* header_list(std::string_view fields) {
  Ref list = Ref::steal(PyList_New(0));
  while (list && !fields.empty()) {
    const std::string_view line = fields.substr(0, fields.find("\r\n"));
    const std::size_t colon = line.find(':');
    const Ref name = Ref::steal(text(line.substr(0, colon)));
    const Ref value = Ref::steal(text(wire::http::without_outer_space(line.substr(colon + 1))));
    const Ref pair = name && value ? Ref::steal(PyTuple_Pack(2, name.get(), value.get())) : Ref();
    if (!pair || PyList_Append(list.get(), pair.get()) < 0) {
      return nullptr;
    }
    fields.remove_prefix(std::min(line.size() + 2, fields.size()));
  }
  return list.release();
}

PyObject* get_headers(PyObject* object, void* /*unused*/) {
  return header_list(exchange_of(object).http().response.fields);
}

PyObject* get_proxy_failure(PyObject* object, void* /*unused*/) {
  const net::ProxyFailure* const failure = exchange_of(object).http().proxy_failure.get();
  if (failure == nullptr) {
    Py_RETURN_NONE;
  }
  const Ref reason = Ref::steal(text(failure->reason));
  const Ref headers = reason ? Ref::steal(header_list(failure->fields)) : Ref();
  return headers ? Py_BuildValue("siOO", failure->address.c_str(), failure->status, reason.get(), headers.get())
                 : nullptr;
}

PyObject* to_python(bool value) { return PyBool_FromLong(value ? 1 : 0); }
PyObject* to_python(int value) { return PyLong_FromLong(value); }
PyObject* to_python(std::size_t value) { return PyLong_FromSize_t(value); }
PyObject* to_python(Seconds value) { return PyFloat_FromDouble(value.count()); }
PyObject* to_python(std::string_view value) { return text(value); }

// Getters of a data member or a method.
template <auto Member>
PyObject* of_exchange(PyObject* object, void* /*unused*/) {
  return to_python(std::invoke(Member, exchange_of(object).http()));
}
template <auto Member>
PyObject* of_response(PyObject* object, void* /*unused*/) {
  return to_python(std::invoke(Member, exchange_of(object).http().response));
}
PyObject* get_target(PyObject* object, void* /*unused*/) { return text(exchange_of(object).target()); }
PyObject* get_url(PyObject* object, void* /*unused*/) {
  Exchange& self = exchange_of(object);
  return text(self.peer().origin_text() + self.target());
}
PyObject* get_age(PyObject* object, void* /*unused*/) { return to_python(exchange_of(object).age()); }
PyObject* get_is_gathering(PyObject* object, void* /*unused*/) { return to_python(exchange_of(object).is_gathering()); }
PyObject* get_failed(PyObject* object, void* /*unused*/) {
  return to_python(exchange_of(object).http().error.has_value());
}

PyObject* exchange_repr(PyObject* object) {
  const net::HttpExchange& http = exchange_of(object).http();
  const char* state = http.done() ? "done" : http.pending() ? "in flight" : "not sent";
  return PyUnicode_FromFormat("<HttpExchange %s, status %d>", state, http.response.status);
}

PyMethodDef methods[] = {
    {"send", send_method<exchange_send>, METH_O, "send(None): step it, as a Task does."},
    {"throw", method(method_throw), METH_FASTCALL, "throw(exception): abandon the request."},
    {"close", method_close, METH_NOARGS, "close(): abandon the request."},
    {"start", method_start, METH_NOARGS, "start(): send the request, without waiting for its response."},
    {"cancel", method_cancel, METH_NOARGS, "cancel(): abandon the request and close its connection."},
    {"take", method_take, METH_NOARGS, "take() -> bytes: the part of the body received since the last call."},
    {"gather", method_gather, METH_NOARGS,
     "gather(): receive a large rest of the body as one part, if that is possible."},
    {"progress", method_progress, METH_NOARGS, "progress() -> Future: done at the next progress, or now."},
    {"ended", method_ended, METH_NOARGS, "ended() -> Future: done when it is complete, has failed or is cancelled."}};

PyGetSetDef getters[] = {
    {"status", of_response<&net::HttpResponse::status>, nullptr, "int: 0 before the head has arrived.", nullptr},
    {"reason", of_response<&net::HttpResponse::reason>, nullptr, "str: the reason phrase.", nullptr},
    {"headers", get_headers, nullptr, "list of (name, value) pairs, as sent.", nullptr},
    {"content_type", of_response<&net::HttpResponse::content_type>, nullptr, "str: the Content-Type field, or empty.",
     nullptr},
    {"target", get_target, nullptr, "str: the request target, as sent.", nullptr},
    {"url", Guarded<get_url>::call, nullptr, "str: the origin and the target.", nullptr},
    {"age", get_age, nullptr, "float: seconds since the start, also after the end.", nullptr},
    {"proxy_failure", get_proxy_failure, nullptr,
     "(address, status, reason, headers) if it got no further than its proxy, else None. Status 0 is no response.",
     nullptr},
    {"complete", of_exchange<&net::HttpExchange::done>, nullptr, "bool: the response is complete, or it failed.",
     nullptr},
    {"is_gathering", get_is_gathering, nullptr, "bool: the part that `gather` has begun still grows. `take` ends that.",
     nullptr},
    {"failed", get_failed, nullptr, "bool: `raise_for_failure` would raise.", nullptr},
    {"minor_version", of_response<&net::HttpResponse::minor_version>, nullptr, "int: 0 for HTTP/1.0, 1 for HTTP/1.1.",
     nullptr},
    {"errno", of_exchange<&net::HttpExchange::os_error>, nullptr,
     "int: the operating system's reason for its failure, or 0.", nullptr},
    {"read_timed_out", of_exchange<&net::HttpExchange::read_timed_out>, nullptr,
     "bool: it failed because `read_timeout` passed.", nullptr},
    {"sets_cookie", of_response<&net::HttpResponse::sets_cookie>, nullptr, "bool: the response has a Set-Cookie field.",
     nullptr},
    {"sent", of_exchange<&net::HttpExchange::sent>, nullptr, "bool: bytes of the request may have been sent.", nullptr},
    {"buffered", of_exchange<&net::HttpExchange::unsent>, nullptr, "int: bytes of the request that wait to be sent.",
     nullptr},
    {"elapsed", of_exchange<&net::HttpExchange::elapsed>, nullptr, "float: seconds from the start to the end.",
     nullptr}};

}  // namespace

bool register_http_exchange(PyObject* module) {
  return add_type<ExchangeObject>(module, {.name = "peercore._core.HttpExchange",
                                           .flags = Py_TPFLAGS_DISALLOW_INSTANTIATION,
                                           .methods = methods,
                                           .getters = getters,
                                           .slots = {{Py_tp_repr, slot(exchange_repr)},
                                                     {Py_tp_iternext, slot(&next_slot<exchange_send>)},
                                                     {Py_am_await, slot(PyObject_SelfIter)},
                                                     {Py_am_send, slot(exchange_send)}}});
}

}  // namespace peercore::bindings
