// The futures of those who wait for an exchange.

#include "base/loop_future.hpp"
#include "pool/http_exchange.hpp"

namespace peercore::bindings {

// One may be done already: its Task was cancelled meanwhile.
void Exchange::wake() noexcept {
  const bool over = submission.future && http_.done();
  const Ref waiting = over ? Ref() : std::move(future);
  const Ref uploading = drain && (http_.done() || http_.unsent() == 0) ? std::move(drain) : Ref();
  if (!waiting && !over && !uploading) {
    return;
  }
  PyObject *type = nullptr, *value = nullptr, *traceback = nullptr;
  PyErr_Fetch(&type, &value, &traceback);
  if (over) {
    driver_->wake(std::move(submission));
  }
  for (PyObject* each : {waiting.get(), uploading.get()}) {
    if (each != nullptr) {
      set_future_result(each, Py_None);
    }
  }
  PyErr_Restore(type, value, traceback);
}

void Exchange::wake_on_own_loop() noexcept {
  PyObject *type = nullptr, *value = nullptr, *traceback = nullptr;
  PyErr_Fetch(&type, &value, &traceback);
  if (PyObject* loop = driver_->loop()) {
    const Ref wake = Ref::steal(PyObject_GetAttrString(self_, "_wake"));
    const Ref told = wake ? Ref::steal(PyObject_CallMethod(loop, "call_soon_threadsafe", "O", wake.get())) : Ref();
  }
  PyErr_Restore(type, value, traceback);  // what went wrong: the loop was closed, and there is nobody left to tell
}

PyObject* Exchange::progress(bool anything) { return wait_in(future, anything); }

PyObject* Exchange::drained() {
  return drain && !is_future_done(drain.get()) ? Py_NewRef(drain.get()) : wait_in(drain, false);
}

PyObject* Exchange::wait_in(Ref& place, bool at_once) {
  Ref made = Ref::steal(driver_->new_future(step_directly));
  if (!made) {
    return nullptr;
  }
  place = Ref::share(made.get());
  if (at_once || http_.done()) {
    wake();
  }
  return made.release();
}

}  // namespace peercore::bindings
