#include "pool/http_submission.hpp"

#include "base/errors.hpp"
#include "base/loop_future.hpp"
#include "pool/http_exchange.hpp"

namespace peercore::bindings {
namespace {

// A Task goes on with what was not plainly answered. False with a Python error set.
bool hand_to_python(PyObject* exchange, PyObject* outcome) {
  const Ref manager = Ref::share(exchange_of(exchange).call->manager.get());
  const Ref rest = Ref::steal(continue_call(exchange));
  const Ref task =
      rest ? Ref::steal(PyObject_CallMethod(manager.get(), "_finish_in_task", "OO", rest.get(), outcome)) : Ref();
  if (task) {
    set_future_source(outcome, task.get());
  }
  return static_cast<bool>(task);
}

// The exchange is over: its result goes to the future that it is the source of.
PyObject* deliver(PyObject* /*unused*/, PyObject* outcome) {
  const Ref exchange = Ref::share(source_of(outcome));
  if (!exchange) {  // cancelled
    Py_RETURN_NONE;
  }
  PyObject* result = nullptr;
  const Step step = finish_call(exchange_of(exchange.get()), &result);
  const Ref value = Ref::steal(result);
  if (step == Step::returned) [[likely]] {
    set_future_result(outcome, value.get());
  } else if (step == Step::raised || !hand_to_python(exchange.get(), outcome)) {
    if (PyErr_ExceptionMatches(PyExc_Exception) == 0) {
      return nullptr;  // KeyboardInterrupt ends the loop's run
    }
    set_future_exception(outcome, take_exception().get());
  }
  Py_RETURN_NONE;
}

PyMethodDef deliver_method = {"deliver", Guarded<deliver>::call, METH_O, "deliver(future): give it its result."};

}  // namespace

PyObject* Exchange::submit(PyObject* told) {
  if (!start()) {
    return nullptr;
  }
  Ref outcome = Ref::steal(driver_->new_future(step_directly));
  submission = {Ref::share(told), Ref::steal(PyContext_CopyCurrent()), Ref::share(outcome.get())};
  if (!outcome || !submission.context) {
    submission = {};
    return nullptr;
  }
  set_future_source(outcome.get(), self_);
  wake();  // it may be over already
  return outcome.release();
}

PyObject* submit(PyObject* exchange) {
  static PyObject* const told = PyCFunction_New(&deliver_method, nullptr);
  return exchange_of(exchange).submit(told);
}

}  // namespace peercore::bindings
