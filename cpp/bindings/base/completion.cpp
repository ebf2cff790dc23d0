#include "base/completion.hpp"

#include <sys/eventfd.h>
#include <unistd.h>

#include <algorithm>

#include "base/bindings.hpp"
#include "base/errors.hpp"

namespace peercore::bindings {
namespace {

using storage::Job;
using storage::QueueEngine;

// Interned method names; kept for good.
struct Names {
  PyObject* create_future;
  PyObject* call_soon;
  PyObject* done;
  PyObject* set_result;
  PyObject* set_exception;
};
Names names_{};

constexpr std::uint64_t ticket_of(std::size_t index, std::uint32_t generation) noexcept {
  return static_cast<std::uint64_t>(generation) << 32U | index;
}

}  // namespace

// ---- Channel

Channel::Channel() : fd_(eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) {}

Channel::~Channel() {
  if (fd_ >= 0) {
    ::close(fd_);
  }
}

void Channel::complete(std::uint64_t ticket, Result<storage::Answer> answer) {
  const MutexLock lock(mutex_);
  arrived_.emplace_back(ticket, std::move(answer));
}

void Channel::flush() {
  {
    const MutexLock lock(mutex_);
    if (signalled_ || arrived_.empty()) {
      return;
    }
    signalled_ = true;
  }
  const std::uint64_t one = 1;
  // Fails only when the counter is full, and then the loop is awake anyway.
  static_cast<void>(::write(fd_, &one, sizeof one) == sizeof one);
}

std::vector<Channel::Completion> Channel::take() {
  std::uint64_t count = 0;
  static_cast<void>(::read(fd_, &count, sizeof count) == sizeof count);
  const MutexLock lock(mutex_);
  signalled_ = false;
  return std::exchange(arrived_, {});
}

// ---- LoopInbox

LoopInbox::Slot* LoopInbox::find(std::uint64_t ticket) noexcept {
  const std::size_t index = ticket & 0xffffffffU;
  if (index >= slots_.size() || slots_[index].generation != ticket >> 32U || !slots_[index].future) {
    return nullptr;
  }
  return &slots_[index];
}

void LoopInbox::free_slot(Slot& slot) noexcept {
  // The objects go last: dropping them may run Python code, which may come back here.
  const Ref future = std::move(slot.future);
  const Ref context = std::move(slot.context);
  slot.job.reset();
  ++slot.generation;
  free_.push_back(static_cast<std::uint32_t>(&slot - slots_.data()));
}

bool LoopInbox::join_turn(PyObject* loop, const std::shared_ptr<QueueEngine>& engine) {
  if (!turn_end_scheduled_) {
    const Ref handle = Ref::steal(PyObject_CallMethodOneArg(loop, names_.call_soon, turn_end_.get()));
    if (!handle) {
      return false;
    }
    turn_end_scheduled_ = true;
  }
  if (std::find(turn_.begin(), turn_.end(), engine) == turn_.end()) {
    turn_.push_back(engine);
    engine->begin_turn();
  }
  return true;
}

PyObject* LoopInbox::submit(
    PyObject* loop, const std::shared_ptr<QueueEngine>& engine, Convert convert, PyObject* context,
    const std::function<std::shared_ptr<Job>(std::shared_ptr<storage::CompletionSink>, std::uint64_t)>& work) {
  Ref future = Ref::steal(PyObject_CallMethodNoArgs(loop, names_.create_future));
  if (!future || !join_turn(loop, engine)) {
    return nullptr;
  }
  if (free_.empty()) {
    slots_.emplace_back();
    free_.push_back(static_cast<std::uint32_t>(slots_.size() - 1));
  }
  const std::uint32_t index = free_.back();
  free_.pop_back();
  Slot& slot = slots_[index];
  const std::uint64_t ticket = ticket_of(index, slot.generation);
  slot.future = Ref::share(future.get());
  slot.context = Ref::share(context);
  slot.convert = convert;
  slot.job = work(channel_, ticket);
  const Ref number = Ref::steal(PyLong_FromUnsignedLongLong(ticket));
  return number ? PyTuple_Pack(2, future.get(), number.get()) : nullptr;
}

bool LoopInbox::withdraw(std::uint64_t ticket) {
  Slot* slot = find(ticket);
  if (slot == nullptr || !slot->job->withdraw()) {
    return false;
  }
  free_slot(*slot);
  return true;
}

void LoopInbox::drain() {
  for (Channel::Completion& completion : channel_->take()) {
    deliver(completion);
  }
}

void LoopInbox::deliver(Channel::Completion& completion) {
  Slot* slot = find(completion.first);
  if (slot == nullptr) {
    return;
  }
  const Ref future = Ref::share(slot->future.get());
  const Ref context = Ref::share(slot->context.get());
  const Convert convert = slot->convert;
  free_slot(*slot);
  const Ref done = Ref::steal(PyObject_CallMethodNoArgs(future.get(), names_.done));
  if (!done || done.get() == Py_True) {  // cancelled meanwhile
    PyErr_Clear();
    return;
  }
  Result<storage::Answer>& answer = completion.second;
  Ref value = answer ? Ref::steal(convert(answer.value(), context.get())) : Ref();
  if (!answer) {
    raise(answer.error());
  }
  PyObject* method = value ? names_.set_result : names_.set_exception;
  if (!value) {
    value = take_exception();
  }
  const Ref set = Ref::steal(PyObject_CallMethodOneArg(future.get(), method, value.get()));
  if (!set) {
    // The loop was closed under its callers: there is nobody left to tell.
    PyErr_Clear();
  }
}

void LoopInbox::end_turn() {
  turn_end_scheduled_ = false;
  for (const std::shared_ptr<QueueEngine>& engine : std::exchange(turn_, {})) {
    engine->end_turn();
  }
}

void register_completion(pybind11::module_& module) {
  names_ = {PyUnicode_InternFromString("create_future"), PyUnicode_InternFromString("call_soon"),
            PyUnicode_InternFromString("done"), PyUnicode_InternFromString("set_result"),
            PyUnicode_InternFromString("set_exception")};
  pybind11::class_<LoopInbox, std::shared_ptr<LoopInbox>>(module, "CompletionInbox",
                                                          "Where one event loop gets the answers of core threads.")
      .def(pybind11::init([] {
        auto inbox = std::make_shared<LoopInbox>();
        if (inbox->fd() < 0) {
          PyErr_SetFromErrno(PyExc_OSError);
          throw pybind11::error_already_set();
        }
        // A callback that does not keep the inbox alive: the inbox keeps it.
        const pybind11::cpp_function end_turn([weak = std::weak_ptr<LoopInbox>(inbox)] {
          if (const auto alive = weak.lock()) {
            alive->end_turn();
          }
        });
        inbox->on_turn_end(end_turn.ptr());
        return inbox;
      }))
      .def("fileno", &LoopInbox::fd, "Return the descriptor that becomes readable when answers have come.")
      .def("drain", &LoopInbox::drain, "Resolve the futures of the answers that have come.")
      .def("withdraw", &LoopInbox::withdraw, pybind11::arg("ticket"),
           "Take work back. Return True if it had not begun: it never will.")
      .def_property_readonly("waiting", &LoopInbox::waiting, "Number of calls that wait for an answer.");
}

}  // namespace peercore::bindings
