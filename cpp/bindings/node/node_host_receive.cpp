// What a node tells its host: messages, answers, acknowledgements, failures.
#include <cstddef>
#include <utility>

#include "base/errors.hpp"
#include "base/loop_future.hpp"
#include "node/node_host.hpp"
#include "node/node_message.hpp"
#include "peercore/base/big_endian.hpp"
#include "peercore/base/short_text.hpp"
#include "peercore/link/message_format.hpp"
#include "peercore/wire/cbor/head.hpp"
#include "wire/cbor_reader.hpp"

namespace peercore::bindings {
namespace {

using link::MessageKind;

// Decoding makes many objects, which may start a garbage collection, and that may run anybody's code: in the middle of
// a link's work nobody's is welcome.
class CollectionPaused {
 public:
  CollectionPaused() noexcept : was_on_(PyGC_Disable() != 0) {}
  CollectionPaused(const CollectionPaused&) = delete;
  CollectionPaused& operator=(const CollectionPaused&) = delete;
  ~CollectionPaused() {
    if (was_on_) {
      PyGC_Enable();
    }
  }

 private:
  bool was_on_;
};

/// Null with a Python error set when it does not decode.
Ref payload_of(const link::Message& message) {
  if (message.tail != nullptr) {  // what `site_for` has made
    return Ref::share(static_cast<PyObject*>(const_cast<void*>(message.tail->owner.get())));
  }
  return Ref::steal(read_cbor(message.payload));
}

Ref text_of(std::string_view text) {
  return Ref::steal(PyUnicode_DecodeUTF8(text.data(), static_cast<Py_ssize_t>(text.size()), nullptr));
}

}  // namespace

NodeHost::Notes& NodeHost::notes_of(node::Peer& peer) {
  if (peer.companion == nullptr) {
    const auto notes = std::make_shared<Notes>();
    notes->id = text_of(peer.id);
    peer.companion = notes;
  }
  return *static_cast<Notes*>(peer.companion.get());
}

// A large bytes object is received where it stays.
link::Landing::Site NodeHost::site_for(std::string_view beginning, std::size_t size) {
  constexpr char kLong = wire::cbor::first_byte(wire::cbor::Major::bytes, wire::cbor::kFourBytesFollow);
  constexpr std::size_t kHead = 1 + 4;
  link::ReceivedMessage begun;
  if (link::read_message(beginning, begun) != link::Violation::none || begun.unpacked_bytes ||
      begun.message.payload.size() < kHead || begun.message.payload.front() != kLong) {
    return {};
  }
  const std::size_t head = beginning.size() - begun.message.payload.size() + kHead;
  const std::uint64_t length = get_number<4>(begun.message.payload.data() + 1);
  Ref made = head + length == size ? driver_->large_bytes().make(length) : Ref();
  if (!made) {
    return {};
  }
  char* const at = PyBytes_AS_STRING(made.get());
  return {head, at, std::shared_ptr<PyObject>(made.release(), &Py_DecRef)};
}

void NodeHost::on_message(node::Peer& peer, const link::Message& message) {
  if (circuits_ != nullptr && circuits_->take(*node_, peer, message)) {
    driver_->want_batch();
    return;
  }
  const CollectionPaused paused;
  Notes& notes = notes_of(peer);
  Ref type = type_of(notes, message.type);
  Ref payload = type ? payload_of(message) : Ref();
  if (!payload) {
    const Ref text = Ref::steal(PyObject_Str(reject(peer).get()));
    if (message.kind == MessageKind::request && text &&
        !answer(peer, message.request_id, text.get(), true, message.urgent)) {
      PyErr_Clear();  // the requester's time will run out
    }
    return;
  }
  const std::uint64_t request = message.kind == MessageKind::request ? message.request_id : 0;
  keep(Ref::steal(new_message(Ref::share(notes.id.get()), Ref::share(type.get()), std::move(payload), request,
                              message.urgent)),
       request == 0 ? type.get() : Py_None);
}

// Takes the error that decoding has set, and returns it. Want of memory is not the peer's fault.
Ref NodeHost::reject(node::Peer& peer) {
  ++unreadable_;
  if (PyErr_ExceptionMatches(PyExc_MemoryError) == 0) {
    node::Node::reject(peer);
  }
  Ref error = take_exception();
  driver_->want_batch();
  return error;
}

Ref NodeHost::type_of(Notes& notes, std::string_view type) {
  if (!notes.type || !same_text(notes.type_text, type)) {
    notes.type = text_of(type);
    notes.type_text = type;
  }
  return notes.type ? Ref::share(notes.type.get()) : Ref();
}

void NodeHost::keep(Ref message, PyObject* type) {
  if (!arrived_) {
    arrived_ = Ref::steal(PyList_New(0));
    arrived_type_ = Ref::share(type);
  } else if (arrived_type_.get() != type) {
    arrived_type_ = Ref::share(Py_None);
  }
  if (!message || !arrived_ || PyList_Append(arrived_.get(), message.get()) < 0) {
    PyErr_WriteUnraisable(deliver_.get());
  }
}

void NodeHost::on_delivered(node::Ticket ticket) {
  const Ref future = future_of(ticket);
  set_future_result(future.get(), Py_True);
}

void NodeHost::on_answer(node::Peer& peer, node::Ticket ticket, const link::Message& answer) {
  const CollectionPaused paused;
  const Ref future = future_of(ticket);
  const Ref payload = payload_of(answer);
  if (payload && answer.kind == MessageKind::reply) {
    set_future_result(future.get(), payload.get());
    return;
  }
  if (PyObject* type = payload ? errors_class("RequestFailed") : nullptr) {
    const Ref text = PyUnicode_Check(payload.get()) ? Ref::share(payload.get()) : text_of("the peer's handler failed");
    PyErr_SetObject(type, text.get());
  }
  set_future_exception(future.get(), (payload ? take_exception() : reject(peer)).get());
}

void NodeHost::on_failed(node::Ticket ticket, const Error& error) {
  const Ref future = future_of(ticket);
  raise(error);
  set_future_exception(future.get(), take_exception().get());
  // Asking for the exception keeps the future from reporting that nobody did.
  if ((ticket & kPosted) != 0 && !Ref::steal(PyObject_CallMethod(future.get(), "exception", nullptr))) {
    PyErr_Clear();  // it was cancelled
  }
}

void NodeHost::on_room(node::Peer& peer) {
  if (peer.companion != nullptr) {
    for (const Ref& future : std::exchange(notes_of(peer).room, {})) {
      set_future_result(future.get(), Py_None);
    }
  }
  if (circuits_ != nullptr && circuits_->lines().has_unsent()) {
    driver_->want_batch();
  }
}

}  // namespace peercore::bindings
