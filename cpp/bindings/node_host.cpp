#include "node_host.hpp"

#include <algorithm>
#include <array>
#include <cstddef>
#include <optional>
#include <utility>
#include <vector>

#include "cbor_reader.hpp"
#include "encoded_payload.hpp"
#include "errors.hpp"
#include "loop_future.hpp"
#include "node_message.hpp"
#include "peercore/base/prefetch.hpp"
#include "peercore/base/short_text.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/net/resolver.hpp"
#include "peercore/wire/cbor/head.hpp"

namespace peercore::bindings {
namespace {

using link::MessageKind;

// Bytes of messages that are sent together after which those before are written.
constexpr std::size_t kWrittenAhead = std::size_t{64} << 10U;
// The payloads of a long list are in no cache: so much of one is loaded so many places ahead.
constexpr std::size_t kPrefetchedBytes = 256;
constexpr Py_ssize_t kAhead = 6;
// Room for encoding that is not given back.
constexpr std::size_t kKeptBytes = std::size_t{1} << 20U;

// A ticket is a reference to the future that waits.
node::Ticket ticket_of(PyObject* future) noexcept { return reinterpret_cast<node::Ticket>(Py_NewRef(future)); }
Ref future_of(node::Ticket ticket) noexcept {
  return Ref::steal(reinterpret_cast<PyObject*>(ticket));  // NOLINT(performance-no-int-to-ptr): it was one
}

void fail(PyObject* future, const Error& error) {
  raise(error);
  set_future_exception(future, take_exception().get());
}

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

PyObject* errors_class(const char* name) {
  const Ref module = Ref::steal(PyImport_ImportModule("peercore.node.errors"));
  return module ? PyDict_GetItemString(PyModule_GetDict(module.get()), name) : nullptr;
}

struct NodeHost::Notes {
  Ref id;
  Ref type;  ///< of the last message, and its text: the next one mostly has the same
  std::string type_text;
  std::vector<Ref> room;  ///< futures of `room`
};

std::unique_ptr<NodeHost> NodeHost::create(std::shared_ptr<LoopIo> driver, const crypto::KeyPair& identity,
                                           const node::Config& config, PyObject* deliver, Seconds linger) {
  std::unique_ptr<NodeHost> made(new NodeHost(std::move(driver), deliver, linger));
  net::LoopDriver& io = made->driver_->io();
  auto node = node::Node::create(io, net::Dialer(io, net::Resolver::shared()), identity, config, *made);
  if (!node) {
    raise(node.error());
    return nullptr;
  }
  made->node_ = std::move(node).value();
  made->driver_->move_in(*made);
  return made;
}

NodeHost::~NodeHost() { close("the node was dropped"); }

void NodeHost::close(const char* reason) {
  if (node_ == nullptr) {
    return;
  }
  driver_->move_out(*this);
  node_->cut({Errc::link_lost, reason});
  tell_quiet();
  if (circuits_ != nullptr) {
    circuits_->lines().close();
  }
  node_.reset();
  arrived_ = {};
  // They refer to whoever refers to this, which may be gone with them: they go last.
  const Ref deliver = std::move(deliver_);
  const Ref circuit_taker = std::move(circuit_taker_);
}

// ---- what Python asks for

PyObject* NodeHost::send(node::Peer& peer, std::string_view type, PyObject* payload, bool urgent) {
  EncodedPayload encoded(room_);
  Ref future = encoded.write(payload) ? Ref::steal(driver_->new_future(true)) : Ref();
  if (!future) {
    return nullptr;
  }
  const node::Ticket ticket = ticket_of(future.get());
  if (const auto sent = node_->send(peer, encoded.message(MessageKind::one_way, 0, type, urgent), ticket); !sent) {
    const Ref unused = future_of(ticket);
    return sent.error().code == Errc::link_queue_full ? nullptr : raise(sent.error());
  }
  driver_->want_batch();
  return future.release();
}

bool NodeHost::send_some(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next, Ends& ends) {
  bool fine = true;
  std::size_t unwritten = 0;
  EncodedPayload encoded(room_);
  const link::SessionId session = peer.session->id();  // it is another one when the peer was given up meanwhile
  while (fine && peer.session->id() == session &&
         next < PyList_GET_SIZE(payloads)) {  // encoding may run code that changes the list
    prefetch(PyList_GET_ITEM(payloads, std::min(next + kAhead, PyList_GET_SIZE(payloads) - 1)), kPrefetchedBytes);
    const Ref payload = Ref::share(PyList_GET_ITEM(payloads, next));
    fine = encoded.write(payload.get());
    if (!fine) {
      break;
    }
    const auto sent = node_->send(peer, encoded.message(MessageKind::one_way, 0, type));
    if (!sent) {
      fine = sent.error().code == Errc::link_queue_full || raise(sent.error()) != nullptr;
      break;
    }
    ends[static_cast<std::size_t>(sent.value().lane)] = sent.value();
    ++next;
    unwritten += encoded.size();
    if (unwritten > kWrittenAhead) {
      unwritten = 0;
      write_ahead(peer);
    }
  }
  const Ref error = fine ? Ref() : take_exception();  // what follows may call Python
  driver_->want_batch();
  if (error) {
    PyErr_SetObject(reinterpret_cast<PyObject*>(Py_TYPE(error.get())), error.get());
  }
  return fine;
}

// So the peer is at work on the first of many messages while the last ones are still being encoded.
void NodeHost::write_ahead(node::Peer& peer) {
  peer.in_hand = true;
  node::Node::write_ahead(peer);
  driver_->spin([] { return false; }, Seconds{0});
  peer.in_hand = false;
}

bool NodeHost::tell(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next) {
  Ends ends;
  if (!send_some(peer, type, payloads, next, ends)) {
    return false;
  }
  node_->hurry(peer);
  return true;
}

PyObject* NodeHost::send_many(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next) {
  Ref futures = Ref::steal(PyList_New(0));
  Ends ends;
  const link::SessionId session = peer.session->id();
  if (!futures || !send_some(peer, type, payloads, next, ends)) {
    return nullptr;
  }
  if (peer.session->id() != session) {
    return raise(Error{Errc::link_lost, "the peer stayed away"});
  }
  // A lane is acknowledged in its order, so one future will do for all that went over it.
  for (const auto& end : ends) {
    if (!end || peer.session->acknowledged(end->lane).end >= end->end) {
      continue;
    }
    const Ref future = Ref::steal(driver_->new_future(true));
    if (!future || PyList_Append(futures.get(), future.get()) < 0) {
      return nullptr;
    }
    node::Node::await(peer, *end, ticket_of(future.get()));
  }
  return futures.release();
}

PyObject* NodeHost::request(node::Peer& peer, std::string_view type, PyObject* payload, Seconds within, Seconds spin,
                            bool urgent, std::uint64_t& number) {
  EncodedPayload encoded(room_);
  Ref future = encoded.write(payload) ? Ref::steal(driver_->new_future(true)) : Ref();
  if (!future) {
    return nullptr;
  }
  const node::Ticket ticket = ticket_of(future.get());
  const auto asked = node_->request(peer, encoded.message(MessageKind::request, 0, type, urgent), within, ticket);
  if (!asked) {
    const Ref unused = future_of(ticket);
    return asked.error().code == Errc::link_queue_full ? nullptr : raise(asked.error());
  }
  number = asked.value();
  if (spin > Seconds{0} && node_->requests() == 1) {
    node_->flush(!arrived_);
    driver_->spin([&] { return !is_future_done(future.get()); }, spin);
  } else {
    driver_->want_batch();
  }
  return future.release();
}

node::Linked NodeHost::outcome_for(const Ref& future) {
  return [this, ticket = ticket_of(future.get())](const Result<node::Peer*>& peer) {
    const Ref waiting = future_of(ticket);
    if (peer) {
      set_future_result(waiting.get(), notes_of(*peer.value()).id.get());
    } else {
      fail(waiting.get(), peer.error());
    }
  };
}

PyObject* NodeHost::dial(const node::Endpoint& to, const std::string& peer_id) {
  Ref future = Ref::steal(driver_->new_future());
  if (future) {
    node_->dial(to, peer_id, outcome_for(future));
  }
  return future.release();
}

PyObject* NodeHost::await_link(node::Peer& peer) {
  Ref future = Ref::steal(driver_->new_future());
  if (future) {
    node_->await_link(peer, outcome_for(future));
  }
  return future.release();
}

PyObject* NodeHost::room(node::Peer& peer) {
  Ref future = Ref::steal(driver_->new_future());
  if (future) {
    notes_of(peer).room.push_back(Ref::share(future.get()));
  }
  return future.release();
}

PyObject* NodeHost::leave() {
  quiet_ = Ref::steal(driver_->new_future());
  if (quiet_) {
    node_->leave();
    Ref future = Ref::share(quiet_.get());
    tell_quiet();
    return future.release();
  }
  return nullptr;
}

void NodeHost::tell_quiet() {
  if (quiet_ && node_->quiet()) {
    const Ref future = std::move(quiet_);
    set_future_result(future.get(), Py_None);
  }
}

bool NodeHost::answer(node::Peer& peer, std::uint64_t request, PyObject* payload, bool failed, bool urgent) {
  EncodedPayload encoded(room_);
  if (!encoded.write(payload)) {
    return false;
  }
  const MessageKind kind = failed ? MessageKind::failure : MessageKind::reply;
  if (const auto sent = node_->send(peer, encoded.message(kind, request, {}, urgent)); !sent) {
    raise(sent.error());
    return false;
  }
  driver_->want_batch();
  return true;
}

void NodeHost::forget(std::uint64_t request) {
  if (const node::Ticket ticket = running() ? node_->forget(request) : 0; ticket != 0) {
    const Ref unused = future_of(ticket);
  }
}

bool NodeHost::deliver_again(PyObject* messages) {
  if (!arrived_) {
    arrived_ = Ref::steal(PyList_New(0));
  }
  arrived_type_ = Ref::share(Py_None);
  driver_->want_turn();
  return arrived_ && PyList_SetSlice(arrived_.get(), 0, 0, messages) == 0;
}

CircuitCarrier* NodeHost::circuits() {
  if (circuits_ == nullptr) {
    const Result<crypto::HashKey> key = crypto::random_hash_key();
    if (!key) {
      raise(key.error());
      return nullptr;
    }
    circuits_ = std::make_unique<CircuitCarrier>(*driver_, key.value());
  }
  return circuits_.get();
}

// ---- what the node tells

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
  fail(future.get(), error);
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

// ---- what the loop tells

bool NodeHost::call(const Ref& callee, const Ref& first, const Ref& second) {
  const Ref held = Ref::share(callee.get());  // it may close this
  const Ref done = Ref::steal(PyObject_CallFunctionObjArgs(held.get(), first.get(), second.get(), nullptr));
  if (done || PyErr_ExceptionMatches(PyExc_Exception) == 0) {
    return static_cast<bool>(done);
  }
  PyErr_WriteUnraisable(held.get());
  return true;
}

bool NodeHost::tell_circuit_news() {
  const Ref news = circuits_ != nullptr ? circuits_->lines().take_news() : Ref();
  return !news || call(circuit_taker_, news);
}

bool NodeHost::after_turn() {
  tell_quiet();
  if (!tell_circuit_news()) {
    return false;
  }
  if (!arrived_) {
    return true;
  }
  const Ref messages = std::move(arrived_);
  const Ref type = std::move(arrived_type_);
  // Among them may have been cells that came together with the message that begins their circuit.
  return call(deliver_, messages, type) && tell_circuit_news();
}

void NodeHost::after_batch() noexcept {
  if (node_ != nullptr) {
    if (circuits_ != nullptr) {
      circuits_->lines().flush(*node_);
    }
    node_->flush(!arrived_);
    tell_quiet();
  }
  if (room_.capacity() > kKeptBytes) {
    room_.clear();
    room_.shrink_to_fit();
  }
}

}  // namespace peercore::bindings
