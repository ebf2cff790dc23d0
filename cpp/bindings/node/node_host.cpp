#include "node/node_host.hpp"

#include <algorithm>
#include <array>
#include <cstddef>
#include <optional>
#include <utility>

#include "base/bindings.hpp"
#include "base/collection_paused.hpp"
#include "base/errors.hpp"
#include "base/loop_future.hpp"
#include "node/node_message.hpp"
#include "peercore/base/big_endian.hpp"
#include "peercore/base/prefetch.hpp"
#include "peercore/base/short_text.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/link/message_format.hpp"
#include "peercore/node/peer_id.hpp"
#include "peercore/wire/cbor/head.hpp"
#include "wire/cbor_reader.hpp"
#include "wire/encoded_payload.hpp"

namespace peercore::bindings {
namespace {

using link::MessageKind;

// A long batch is written whenever this many bytes have been queued.
constexpr std::size_t kWriteAheadBytes = std::size_t{64} << 10U;
// The payloads of a long list are not in the cache.
constexpr std::size_t kPrefetchedBytes = 256;
constexpr Py_ssize_t kPrefetchDistance = 6;
// A larger encode buffer is freed after the batch.
constexpr std::size_t kMaxRetainedBytes = std::size_t{1} << 20U;

// Says in an exception that its message was certainly not sent. False with a Python error set.
bool mark_unreachable(PyObject* exception) {
  const Ref unsent = Ref::steal(PyImport_ImportModule("peercore.base.failures.unsent"));
  const Ref reasons = Ref::steal(unsent ? PyObject_GetAttrString(unsent.get(), "Unsent") : nullptr);
  const Ref reason = Ref::steal(reasons ? PyObject_GetAttrString(reasons.get(), "UNREACHABLE") : nullptr);
  return reason && Ref::steal(PyObject_CallMethod(unsent.get(), "mark", "OO", exception, reason.get()));
}

// A class of peercore.node.errors (borrowed); null with a Python error set.
PyObject* errors_class(const char* name) {
  const Ref module = Ref::steal(PyImport_ImportModule("peercore.node.errors"));
  return module ? PyDict_GetItemString(PyModule_GetDict(module.get()), name) : nullptr;
}

/// Null with a Python error set when it does not decode.
Ref payload_of(const link::Message& message) {
  if (message.tail != nullptr) {  // what `allocate_tail` has made
    return Ref::share(static_cast<PyObject*>(const_cast<void*>(message.tail->owner.get())));
  }
  return Ref::steal(read_cbor(message.payload));
}

void raise_unknown(std::string_view peer_id) {
  if (PyObject* type = errors_class("UnknownPeer")) {
    const Result<void> valid = node::check_peer_id(peer_id);
    PyErr_Format(type, "no address of the peer \"%s\" is known, and it has no link to this node%s",
                 std::string(peer_id).c_str(), valid ? "" : (" (" + valid.error().message() + ")").c_str());
  }
}

Ref text_of(std::string_view text) {
  return Ref::steal(PyUnicode_DecodeUTF8(text.data(), static_cast<Py_ssize_t>(text.size()), nullptr));
}

constexpr MessageOptions kNoWait{.sender_waits = false};

link::Message one_way(const EncodedPayload& payload, std::string_view type, MessageOptions options) noexcept {
  link::Message message = payload.message(MessageKind::one_way, 0, type, options.priority, options.compress);
  message.sender_waits = options.sender_waits;
  return message;
}

}  // namespace

std::unique_ptr<NodeHost> NodeHost::create(std::shared_ptr<LoopIo> driver, const crypto::KeyPair& identity,
                                           const node::Config& config, PyObject* deliver, PyObject* on_link,
                                           PyObject* connector, Seconds linger) {
  std::unique_ptr<NodeHost> made(new NodeHost(std::move(driver), deliver, on_link, connector, linger));
  net::LoopDriver& io = made->driver_->io();
  auto transport = std::make_unique<PythonTransport>(
      io, config, [&host = *made](std::uint64_t number, const std::string& address, const std::string& peer_id) {
        const CollectionPaused paused;
        host.call_connector("dial", Ref::steal(Py_BuildValue("Kss", number, address.c_str(), peer_id.c_str())));
      });
  made->transport_ = transport.get();
  const Ref allows_all = Ref::steal(PyObject_GetAttrString(connector, "allows_all"));
  if (!allows_all) {
    return nullptr;
  }
  made->allows_all_ = allows_all.get() == Py_True;
  auto node = node::Node::create(io, std::move(transport), identity, config, *made);
  if (!node) {
    raise(node.error());
    return nullptr;
  }
  made->node_ = std::move(node).value();
  made->driver_->add_client(*made);
  return made;
}

NodeHost::~NodeHost() { close("the node was dropped"); }

void NodeHost::close(const char* reason) {
  if (node_ == nullptr) {
    return;
  }
  // The callbacks may hold the last reference to this, so they are released last.
  const Ref deliver = std::move(deliver_);
  const Ref link_callback = std::move(on_link_);
  const Ref congestion_callback = std::move(on_congestion_);
  const Ref connector = std::move(connector_);
  const std::deque<Call> calls = std::exchange(calls_, {});
  driver_->remove_client(*this);
  node_->cut({Errc::link_lost, reason});
  finish_leaving();
  while (!hooks_.empty()) {
    remove_hook(std::shared_ptr(hooks_.back()));
  }
  node_.reset();
  arrived_ = {};
}

void NodeHost::add_hook(std::shared_ptr<ReceiveHook> hook) {
  hook->host = this;
  hooks_.push_back(std::move(hook));
}

void NodeHost::remove_hook(const std::shared_ptr<ReceiveHook>& hook) {
  if (std::erase(hooks_, hook) > 0) {
    hook->on_removed();
    hook->host = nullptr;
  }
}

// ---- calls from Python

bool NodeHost::require_running() const {
  if (PyObject* type = running() ? nullptr : errors_class("NodeClosed")) {
    PyErr_SetString(type, "the node is not running");
  }
  return running();
}

// A removed peer keeps its record until the node needs the room: callers may still refer to it.
node::Peer* NodeHost::find(std::string_view peer_id) {
  node::Peer* const peer = node_->find(lookup_key_.assign(peer_id));
  return peer != nullptr && !peer->endpoint && peer->connections == 0 && state_of(*peer).removed ? nullptr : peer;
}

bool NodeHost::remove_peer(const std::string& peer_id) {
  bool refused = false;
  if (removing_.insert(peer_id).second) {  // `allow` itself may remove the peer
    refused = !allows(peer_id);
    removing_.erase(peer_id);
  }
  if (node::Relay* const relay = refused && running() ? node_->relay() : nullptr) {
    relay->revoke(peer_id);
  }
  node::Peer* const peer = running() ? node_->find(peer_id) : nullptr;
  if (peer == nullptr) {
    return false;
  }
  state_of(*peer).removed = true;
  if (refused) {
    const CollectionPaused paused;
    drop_undelivered(state_of(*peer).id.get());
    node_->revoke(*peer);
    driver_->want_batch();
  } else {
    node_->remove_peer(*peer);
  }
  return refused;
}

void NodeHost::drop_undelivered(PyObject* sender) {
  // Returns whether the list is empty afterwards.
  const auto drop_from = [sender](const Ref& messages) {
    PyObject** const begin = PySequence_Fast_ITEMS(messages.get());
    const auto is_kept = [sender](PyObject* each) {
      const MessageObject* const message = message_of(each);
      return message == nullptr || message->sender != sender;
    };
    const Py_ssize_t kept = std::stable_partition(begin, begin + PyList_GET_SIZE(messages.get()), is_kept) - begin;
    if (PyList_SetSlice(messages.get(), kept, PY_SSIZE_T_MAX, nullptr) < 0) {
      PyErr_WriteUnraisable(sender);
    }
    return kept == 0;
  };
  std::erase_if(calls_, [&](const Call& each) { return each.callee.get() == deliver_.get() && drop_from(each.first); });
  if (arrived_ && drop_from(arrived_)) {
    arrived_ = {};
  }
}

node::Peer* NodeHost::require_peer(std::string_view peer_id) {
  if (!require_running()) {
    return nullptr;
  }
  if (node::Peer* const peer = find(peer_id)) {
    return peer;
  }
  const std::string id(peer_id);
  const Ref findable = node::check_peer_id(id)
                           ? Ref::steal(PyObject_CallMethod(connector_.get(), "may_find", "s", id.c_str()))
                           : Ref::share(Py_False);
  if (findable.get() != Py_True) {
    if (findable) {
      raise_unknown(id);
    }
    return nullptr;
  }
  const Result<node::Peer*> peer = node_->seek(id);
  if (!peer) {
    return raise(peer.error());
  }
  state_of(*peer.value()).removed = true;  // unknown to others until it has an address
  return peer.value();
}

void NodeHost::learn(node::Peer& peer, node::AddressBook::Origin origin, const std::vector<node::Endpoint>& endpoints) {
  if (!endpoints.empty()) {
    node_->learn(peer, origin, endpoints);
  } else if (peer.sought && origin == node::AddressBook::Origin::found) {
    unknown_ = &peer;
    node_->remove_peer(peer);
    unknown_ = nullptr;
  }
}

PyObject* NodeHost::send(node::Peer& peer, std::string_view type, PyObject* payload, MessageOptions options,
                         Seconds deadline) {
  EncodedPayload encoded(encode_buffer_);
  return encoded.write(payload) ? send_one(peer, one_way(encoded, type, options), 0, deadline) : nullptr;
}

PyObject* NodeHost::post(node::Peer& peer, std::string_view type, PyObject* payload) {
  EncodedPayload encoded(encode_buffer_);
  Ref future = Ref::steal(encoded.write(payload) ? send_one(peer, one_way(encoded, type, kNoWait), kPosted) : nullptr);
  if (future) {
    write_ahead(peer, encoded.size());
  }
  return future.release();
}

PyObject* NodeHost::send_one(node::Peer& peer, const link::Message& message, node::Ticket flags, Seconds deadline) {
  Ref future = Ref::steal(driver_->new_future(true));
  if (!future) {
    return nullptr;
  }
  const node::Ticket ticket = ticket_of(future.get()) | kSingle | flags;
  const auto sent = node_->send(peer, message, ticket);
  if (!sent) {
    const Ref unused = future_of(ticket);
    return sent.error().code == Errc::link_queue_full ? nullptr : raise(sent.error());
  }
  if (deadline < Seconds::max()) {
    node_->shaping().add_deadline(peer, sent.value(), ticket, deadline);
  }
  driver_->want_batch();
  return future.release();
}

bool NodeHost::send_some(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next,
                         MessageOptions options, Ends& ends, std::vector<link::Place>* places) {
  bool ok = true;
  EncodedPayload encoded(encode_buffer_);
  const link::SessionId session = peer.session->id();  // changes if the peer is given up meanwhile
  while (ok && peer.session->id() == session &&
         next < PyList_GET_SIZE(payloads)) {  // encoding may run code that changes the list
    prefetch(PyList_GET_ITEM(payloads, std::min(next + kPrefetchDistance, PyList_GET_SIZE(payloads) - 1)),
             kPrefetchedBytes);
    const Ref payload = Ref::share(PyList_GET_ITEM(payloads, next));
    ok = encoded.write(payload.get());
    if (!ok) {
      break;
    }
    const auto sent = node_->send(peer, one_way(encoded, type, options));
    if (!sent) {
      ok = sent.error().code == Errc::link_queue_full || raise(sent.error()) != nullptr;
      break;
    }
    ends[static_cast<std::size_t>(sent.value().lane)] = sent.value();
    ++next;
    if (places != nullptr) {
      places->push_back(sent.value());
    }
    write_ahead(peer, encoded.size());
  }
  const Ref error = ok ? Ref() : take_exception();  // what follows may call Python
  driver_->want_batch();
  if (error) {
    PyErr_SetObject(reinterpret_cast<PyObject*>(Py_TYPE(error.get())), error.get());
  }
  return ok;
}

// Lets the peer work on the first messages of a batch while the last ones are still being encoded.
void NodeHost::write_ahead(node::Peer& peer, std::size_t bytes) {
  unwritten_ += bytes;
  if (unwritten_ <= kWriteAheadBytes) {
    return;
  }
  unwritten_ = 0;
  peer.pinned = true;
  node::Node::write_ahead(peer);
  driver_->spin([] { return false; }, Seconds{0});
  peer.pinned = false;
}

bool NodeHost::send_nowait(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next,
                           std::vector<link::Place>* places) {
  Ends ends;
  if (!send_some(peer, type, payloads, next, kNoWait, ends, places)) {
    return false;
  }
  node_->hurry(peer);
  return true;
}

PyObject* NodeHost::send_many(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next,
                              MessageOptions options) {
  Ref futures = Ref::steal(PyList_New(0));
  Ends ends;
  const link::SessionId session = peer.session->id();
  if (!futures || !send_some(peer, type, payloads, next, options, ends)) {
    return nullptr;
  }
  if (peer.session->id() != session) {
    return raise(Error{Errc::link_lost, "the peer remained unreachable"});
  }
  // A lane is acknowledged in its order, so one future covers all its messages.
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

PyObject* NodeHost::request(node::Peer& peer, std::string_view type, PyObject* payload, Seconds timeout, Seconds spin,
                            MessageOptions options, std::uint64_t& number) {
  EncodedPayload encoded(encode_buffer_);
  Ref future = encoded.write(payload) ? Ref::steal(driver_->new_future(true)) : Ref();
  if (!future) {
    return nullptr;
  }
  const node::Ticket ticket = ticket_of(future.get());
  const auto sent = node_->request(
      peer, encoded.message(MessageKind::request, 0, type, options.priority, options.compress), timeout, ticket);
  if (!sent) {
    const Ref unused = future_of(ticket);
    return sent.error().code == Errc::link_queue_full ? nullptr : raise(sent.error());
  }
  number = sent.value();
  if (!pending_ || Py_REFCNT(pending_.get()) > 1) {
    pending_ = Ref::steal(pybind11::cast(PendingRequest{self_}).release().ptr());
    pending_number_ = &pybind11::handle(pending_.get()).cast<PendingRequest&>().number;
  }
  *pending_number_ = number;
  set_future_source(future.get(), pending_.get());
  if (spin > Seconds{0} && node_->requests() == 1) {
    node_->flush(!has_undelivered());
    driver_->spin([&] { return !is_future_done(future.get()); }, spin);
  } else {
    driver_->want_batch();
  }
  return future.release();
}

node::Linked NodeHost::outcome_for(const Ref& future) {
  return [this, ticket = ticket_of(future.get())](const Result<node::Peer*>& peer) {
    if (peer) {
      set_future_result(future_of(ticket).get(), state_of(*peer.value()).id.get());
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

PyObject* NodeHost::dial_over(std::unique_ptr<net::ByteStream> stream, const std::string& scheme,
                              const std::string& peer_id) {
  Ref future = Ref::steal(driver_->new_future());
  if (future) {
    node_->dial_over(std::move(stream), scheme, peer_id, outcome_for(future));
  }
  return future.release();
}

PyObject* NodeHost::await_link(node::Peer& peer) {
  Ref future = Ref::steal(driver_->new_future());
  if (future) {
    // Always LinkLost: the class of a connect error imports aiohttp, which blocks the loop for half a second.
    node_->await_link(peer, [outcome = outcome_for(future)](const Result<node::Peer*>& linked) {
      outcome(linked ? linked : Error{Errc::link_lost, linked.error().detail});
    });
  }
  return future.release();
}

PyObject* NodeHost::knock(const node::Endpoint& to, const std::string& peer_id, std::string_view request,
                          std::uint64_t& number) {
  Ref future = Ref::steal(driver_->new_future());
  if (!future) {
    return nullptr;
  }
  const node::Ticket ticket = ticket_of(future.get());
  const auto begun = node_->knocks().knock(to, peer_id, request, [this, ticket](const Result<std::string>& response) {
    if (response) {
      set_future_result(future_of(ticket).get(), pybind11::bytes(response.value()).ptr());
    } else {
      // The class of a failed dial is no ConnectionError, and its module imports aiohttp, which blocks the loop.
      const Errc code = response.error().code;
      const bool is_kept = code == Errc::link_handshake || code == Errc::link_wrong_peer || code == Errc::link_protocol;
      on_failed(ticket | kPosted, {is_kept ? code : Errc::link_lost, response.error().message()});
    }
  });
  if (!begun) {
    const Ref unused = future_of(ticket);
    return raise(begun.error());
  }
  number = begun.value();
  return future.release();
}

void NodeHost::answer_knocks(bool on) {
  const auto pass_on = [this](std::uint64_t number, const std::string& peer_id, std::string_view request) {
    const CollectionPaused paused;
    call_connector("knocked",
                   Ref::steal(Py_BuildValue("KsO", number, peer_id.c_str(), pybind11::bytes(request).ptr())));
  };
  node_->knocks().set_handler(on ? pass_on : node::Knocks::Handler());
}

PyObject* NodeHost::room(node::Peer& peer) {
  Ref future = Ref::steal(driver_->new_future());
  if (future) {
    state_of(peer).room_waiters.push_back(Ref::share(future.get()));
  }
  return future.release();
}

PyObject* NodeHost::leave() {
  left_ = Ref::steal(driver_->new_future());
  if (left_) {
    node_->leave();
    Ref future = Ref::share(left_.get());
    finish_leaving();
    return future.release();
  }
  return nullptr;
}

void NodeHost::finish_leaving() {
  if (left_ && node_->quiet()) {
    const Ref future = std::move(left_);
    set_future_result(future.get(), Py_None);
  }
}

bool NodeHost::respond(node::Peer& peer, std::uint64_t request, PyObject* payload, bool failed,
                       link::Priority priority) {
  EncodedPayload encoded(encode_buffer_);
  if (!encoded.write(payload)) {
    return false;
  }
  const MessageKind kind = failed ? MessageKind::failure : MessageKind::reply;
  if (const auto sent = node_->send(peer, encoded.message(kind, request, {}, priority)); !sent) {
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

void NodeHost::deliver_again(PyObject* messages) {
  calls_.push_front({Ref::share(deliver_.get()), Ref::share(messages), Ref::share(Py_None)});
  driver_->want_turn();
}

// ---- events of the node

NodeHost::PeerState& NodeHost::state_of(node::Peer& peer) {
  if (peer.user_data == nullptr) {
    const auto state = std::make_shared<PeerState>();
    state->id = text_of(peer.id);
    peer.user_data = state;
  }
  return *static_cast<PeerState*>(peer.user_data.get());
}

// A large bytes payload is received straight into its Python object.
link::TailAllocator::TailBuffer NodeHost::allocate_tail(std::string_view beginning, std::size_t size) {
  constexpr char kLong = wire::cbor::first_byte(wire::cbor::Major::bytes, wire::cbor::kFourBytesFollow);
  constexpr std::size_t kHead = 1 + 4;
  link::ReceivedMessage begun;
  if (link::read_message(beginning, begun) != link::Violation::none || begun.unpacked_bytes ||
      begun.message.payload.size() < kHead || begun.message.payload.front() != kLong) {
    return {};
  }
  const std::size_t head = beginning.size() - begun.message.payload.size() + kHead;
  const std::uint64_t length = get_number<4>(begun.message.payload.data() + 1);
  Ref made = head + length == size ? new_large_bytes(length) : Ref();
  if (!made) {
    return {};
  }
  char* const at = PyBytes_AS_STRING(made.get());
  return {head, at, std::shared_ptr<PyObject>(made.release(), &Py_DecRef)};
}

void NodeHost::on_message(node::Peer& peer, const link::Message& message) {
  for (const auto& hook : hooks_) {
    if (hook->on_message(peer, message)) {
      driver_->want_batch();
      return;
    }
  }
  const CollectionPaused paused;
  PeerState& state = state_of(peer);
  Ref type = type_of(state, message.type);
  Ref payload = type ? payload_of(message) : Ref();
  if (!payload) {
    const Ref text = Ref::steal(PyObject_Str(reject(peer).get()));
    if (message.kind == MessageKind::request && text &&
        !respond(peer, message.request_id, text.get(), true, message.priority)) {
      PyErr_Clear();  // the request will time out
    }
    return;
  }
  const std::uint64_t request = message.kind == MessageKind::request ? message.request_id : 0;
  enqueue(Ref::steal(new_message(Ref::share(state.id.get()), Ref::share(type.get()), std::move(payload), request,
                                 message.priority)),
          request == 0 ? type.get() : Py_None);
}

// Returns the error that decoding has set. Running out of memory is not the peer's fault.
Ref NodeHost::reject(node::Peer& peer) {
  ++unreadable_;
  if (PyErr_ExceptionMatches(PyExc_MemoryError) == 0) {
    node::Node::reject(peer);
  }
  Ref error = take_exception();
  driver_->want_batch();
  return error;
}

Ref NodeHost::type_of(PeerState& state, std::string_view type) {
  if (!state.type || !same_text(state.type_text, type)) {
    state.type = text_of(type);
    state.type_text = type;
  }
  return state.type ? Ref::share(state.type.get()) : Ref();
}

void NodeHost::enqueue(Ref message, PyObject* type) {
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

void NodeHost::on_answer(node::Peer& peer, node::Ticket ticket, const link::Message& response) {
  const CollectionPaused paused;
  const Ref future = future_of(ticket);
  const Ref payload = payload_of(response);
  if (payload && response.kind == MessageKind::reply) {
    set_future_result(future.get(), payload.get());
    return;
  }
  if (PyObject* type = payload ? errors_class("RequestFailed") : nullptr) {
    const Ref text = PyUnicode_Check(payload.get()) ? Ref::share(payload.get()) : text_of("the peer's handler failed");
    PyErr_SetObject(type, text.get());
  }
  set_future_exception(future.get(), (payload ? take_exception() : reject(peer)).get());
}

void NodeHost::on_failed(node::Ticket ticket, const Error& error) { fail_ticket(ticket, error, false); }

// A batch has the ticket of its last message, and earlier ones may have arrived.
void NodeHost::on_unsent(node::Ticket ticket, const Error& error) {
  fail_ticket(ticket, error, (ticket & kSingle) != 0);
}

void NodeHost::fail_ticket(node::Ticket ticket, const Error& error, bool is_unsent) {
  const Ref future = future_of(ticket);
  if (unknown_ != nullptr) {
    raise_unknown(unknown_->id);
  } else {
    raise(error);
  }
  const Ref exception = take_exception();
  if (is_unsent && !mark_unreachable(exception.get())) {
    PyErr_Clear();  // without the mark, callers assume that the message may have arrived
  }
  set_future_exception(future.get(), exception.get());
  // Retrieving the exception keeps the future from logging it.
  if ((ticket & kPosted) != 0 && !Ref::steal(PyObject_CallMethod(future.get(), "exception", nullptr))) {
    PyErr_Clear();  // it was cancelled
  }
}

void NodeHost::on_room(node::Peer& peer) {
  if (peer.user_data != nullptr) {
    for (const Ref& future : std::exchange(state_of(peer).room_waiters, {})) {
      set_future_result(future.get(), Py_None);
    }
  }
  for (const auto& hook : hooks_) {
    hook->on_room();
  }
}

void NodeHost::on_link(node::Peer& peer, bool up) {
  if (!on_link_) {
    return;  // closing
  }
  const CollectionPaused paused;
  PeerState& state = state_of(peer);
  state.removed = state.removed && !up;
  if (arrived_) {
    calls_.push_back({Ref::share(deliver_.get()), std::move(arrived_), std::move(arrived_type_)});
  }
  calls_.push_back({Ref::share(on_link_.get()), Ref::share(state.id.get()), Ref::share(up ? Py_True : Py_False)});
  driver_->want_turn();
}

void NodeHost::on_congestion(node::Peer& peer) {
  if (on_congestion_) {
    const CollectionPaused paused;
    calls_.push_back({Ref::share(on_congestion_.get()), Ref::share(state_of(peer).id.get()),
                      text_of(bandwidth::name_of(peer.congestion.level()))});
    driver_->want_turn();
  }
}

// The handshake waits for the result, so this is the one place where Python runs inside a link's read.
bool NodeHost::allows(const std::string& peer_id) {
  if (allows_all_ || !connector_) {  // the second: while closing
    return allows_all_;
  }
  const CollectionPaused paused;
  const Ref allowed = Ref::steal(PyObject_CallMethod(connector_.get(), "allows", "s", peer_id.c_str()));
  if (!allowed && PyErr_ExceptionMatches(PyExc_KeyboardInterrupt) != 0) {
    PyErr_Clear();
    PyErr_SetInterrupt();  // raised again where it can end the loop
  } else if (!allowed) {
    PyErr_WriteUnraisable(connector_.get());
  }
  return allowed.get() == Py_True;
}

void NodeHost::on_unreachable(node::Peer& peer) {
  const CollectionPaused paused;
  call_connector("search", Ref::share(state_of(peer).id.get()));
}

void NodeHost::on_dial_failed(const std::string& peer_id, const node::Endpoint& at, node::DialFailure cause) {
  constexpr std::array kNames{"other", "refused", "gone"};
  const CollectionPaused paused;
  const char* const name = kNames.at(static_cast<std::size_t>(cause));
  call_connector("dial_failed", Ref::steal(Py_BuildValue("sss", peer_id.c_str(), at.text().c_str(), name)));
}

void NodeHost::call_connector(const char* method, Ref argument) {
  Ref callee = connector_ && argument ? Ref::steal(PyObject_GetAttrString(connector_.get(), method)) : Ref();
  if (callee) {
    calls_.push_back({std::move(callee), std::move(argument), Ref()});
    driver_->want_turn();
  } else if (PyErr_Occurred() != nullptr) {
    PyErr_WriteUnraisable(connector_.get());
  }
}

// ---- events of the loop

bool NodeHost::call(const Ref& callee, const Ref& first, const Ref& second) {
  const Ref held = Ref::share(callee.get());  // it may close this
  const Ref done = Ref::steal(PyObject_CallFunctionObjArgs(held.get(), first.get(), second.get(), nullptr));
  if (done || PyErr_ExceptionMatches(PyExc_Exception) == 0) {
    return static_cast<bool>(done);
  }
  PyErr_WriteUnraisable(held.get());
  return true;
}

bool NodeHost::run_hook_callbacks() {
  for (std::size_t i = 0; i < hooks_.size(); ++i) {  // NOLINT(modernize-loop-convert): a callback may remove a hook
    if (!std::shared_ptr(hooks_[i])->run_callbacks()) {
      return false;
    }
  }
  return true;
}

bool NodeHost::after_turn() {
  finish_leaving();
  if (!run_hook_callbacks()) {
    return false;
  }
  while (!calls_.empty()) {
    const Call next = std::move(calls_.front());
    calls_.pop_front();
    if (!call(next.callee, next.first, next.second)) {
      return false;
    }
  }
  const Ref messages = std::move(arrived_);
  const Ref type = std::move(arrived_type_);
  // A handler may have passed a message on to a hook.
  return (!messages || call(deliver_, messages, type)) && run_hook_callbacks();
}

void NodeHost::after_batch() noexcept {
  unwritten_ = 0;
  if (node_ != nullptr) {
    for (const auto& hook : hooks_) {
      hook->flush();
    }
    node_->flush(!has_undelivered());
    finish_leaving();
  }
  if (encode_buffer_.capacity() > kMaxRetainedBytes) {
    encode_buffer_.clear();
    encode_buffer_.shrink_to_fit();
  }
}

}  // namespace peercore::bindings
