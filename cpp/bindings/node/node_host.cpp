#include "node/node_host.hpp"

#include <algorithm>
#include <array>
#include <cstddef>
#include <optional>
#include <utility>

#include "base/bindings.hpp"
#include "base/errors.hpp"
#include "base/loop_future.hpp"
#include "peercore/base/prefetch.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/node/peer_id.hpp"
#include "peercore/node/socket_transport.hpp"
#include "wire/encoded_payload.hpp"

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

}  // namespace

PyObject* errors_class(const char* name) {
  const Ref module = Ref::steal(PyImport_ImportModule("peercore.node.errors"));
  return module ? PyDict_GetItemString(PyModule_GetDict(module.get()), name) : nullptr;
}

std::unique_ptr<NodeHost> NodeHost::create(std::shared_ptr<LoopIo> driver, const crypto::KeyPair& identity,
                                           const node::Config& config, PyObject* deliver, Seconds linger) {
  std::unique_ptr<NodeHost> made(new NodeHost(std::move(driver), deliver, linger));
  net::LoopDriver& io = made->driver_->io();
  auto node = node::Node::create(io, std::make_unique<node::SocketTransport>(io, config), identity, config, *made);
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

bool NodeHost::require_running() const {
  if (PyObject* type = running() ? nullptr : errors_class("NodeClosed")) {
    PyErr_SetString(type, "the node is not running");
  }
  return running();
}

node::Peer* NodeHost::known(std::string_view peer_id) {
  if (!require_running()) {
    return nullptr;
  }
  node::Peer* const peer = find(peer_id);
  if (PyObject* type = peer == nullptr ? errors_class("UnknownPeer") : nullptr) {
    const Result<void> valid = node::check_peer_id(peer_id);
    PyErr_Format(type, "no address of the peer \"%s\" is known, and it has no link to this node%s",
                 std::string(peer_id).c_str(), valid ? "" : (" (" + valid.error().message() + ")").c_str());
  }
  return peer;
}

PyObject* NodeHost::send(node::Peer& peer, std::string_view type, PyObject* payload, bool urgent) {
  EncodedPayload encoded(room_);
  return encoded.write(payload) ? send_one(peer, encoded.message(MessageKind::one_way, 0, type, urgent), 0) : nullptr;
}

PyObject* NodeHost::post(node::Peer& peer, std::string_view type, PyObject* payload) {
  EncodedPayload encoded(room_);
  Ref future = Ref::steal(
      encoded.write(payload) ? send_one(peer, encoded.message(MessageKind::one_way, 0, type), kPosted) : nullptr);
  if (future) {
    write_ahead(peer, encoded.size());
  }
  return future.release();
}

PyObject* NodeHost::send_one(node::Peer& peer, const link::Message& message, node::Ticket flags) {
  Ref future = Ref::steal(driver_->new_future(true));
  if (!future) {
    return nullptr;
  }
  const node::Ticket ticket = ticket_of(future.get()) | flags;
  if (const auto sent = node_->send(peer, message, ticket); !sent) {
    const Ref unused = future_of(ticket);
    return sent.error().code == Errc::link_queue_full ? nullptr : raise(sent.error());
  }
  driver_->want_batch();
  return future.release();
}

bool NodeHost::send_some(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next, Ends& ends,
                         std::vector<link::Place>* places) {
  bool fine = true;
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
    if (places != nullptr) {
      places->push_back(sent.value());
    }
    write_ahead(peer, encoded.size());
  }
  const Ref error = fine ? Ref() : take_exception();  // what follows may call Python
  driver_->want_batch();
  if (error) {
    PyErr_SetObject(reinterpret_cast<PyObject*>(Py_TYPE(error.get())), error.get());
  }
  return fine;
}

// So the peer is at work on the first of many messages while the last ones are still being encoded.
void NodeHost::write_ahead(node::Peer& peer, std::size_t bytes) {
  unwritten_ += bytes;
  if (unwritten_ <= kWrittenAhead) {
    return;
  }
  unwritten_ = 0;
  peer.in_hand = true;
  node::Node::write_ahead(peer);
  driver_->spin([] { return false; }, Seconds{0});
  peer.in_hand = false;
}

bool NodeHost::tell(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next,
                    std::vector<link::Place>* places) {
  Ends ends;
  if (!send_some(peer, type, payloads, next, ends, places)) {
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
  set_future_source(future.get(), pybind11::cast(PendingRequest{self_, number}).ptr());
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
    if (peer) {
      set_future_result(future_of(ticket).get(), notes_of(*peer.value()).id.get());
    } else {
      on_failed(ticket, peer.error());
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
  unwritten_ = 0;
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
