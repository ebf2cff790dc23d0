// The fast path of each call, straight into a link's send queue. All other cases go to node.py.
#include "node/node_calls.hpp"

#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>

#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "base/registration.hpp"
#include "node/node_host.hpp"
#include "node/node_message.hpp"

namespace peercore::bindings {
namespace {

constexpr Seconds kDefaultTimeout{30.0};  // as in the signature of Node.request

struct NodeCallsObject {
  PyObject_HEAD
  PyObject* core;        // peercore._core.Node, or None while the node does not run
  NodeHost* host;        // the same, or null
  PyObject* http_peers;  // dict: peers that have a URL
  PyObject* waiters;     // dict: peers whose send queue has waiters
  PyObject* spill;       // None unless what cannot be sent goes to a file

  auto references() noexcept { return std::array{&core, &http_peers, &waiters, &spill}; }
  void clear() {
    host = nullptr;
    clear_references(*this);
  }
};

NodeCallsObject* as_calls(PyObject* object) noexcept { return reinterpret_cast<NodeCallsObject*>(object); }

bool is_ascii(PyObject* text) noexcept { return PyUnicode_CheckExact(text) && PyUnicode_IS_COMPACT_ASCII(text); }

bool lacks(PyObject* table, PyObject* peer_id) noexcept {
  return table != nullptr && PyDict_CheckExact(table) &&
         (PyDict_GET_SIZE(table) == 0 || PyDict_Contains(table, peer_id) == 0);
}

// The peer, if the message can go straight into the queue of its link.
node::Peer* direct_peer(const NodeCallsObject& self, PyObject* peer_id, PyObject* type) {
  const bool direct = self.host != nullptr && is_ascii(peer_id) && is_ascii(type) && lacks(self.http_peers, peer_id) &&
                      lacks(self.waiters, peer_id) && self.host->runs_here();
  return direct ? self.host->find(ascii_of(peer_id)) : nullptr;
}

PyObject* or_none(PyObject* payload) noexcept { return payload != nullptr ? payload : Py_None; }

// No future and no error: the queue is full.
Step await_or_delegate(PyObject* future, PyObject** result) noexcept {
  *result = future;
  return future != nullptr ? Step::await : PyErr_Occurred() != nullptr ? Step::raised : Step::delegate;
}

Step post(NativeCall& call, PyObject** result) {
  const NodeCallsObject& self = *as_calls(call.self);
  const auto [peer_id, type, payload] = call.first<3>();
  node::Peer* const peer = self.spill == Py_None ? direct_peer(self, peer_id, type) : nullptr;
  if (peer == nullptr || peer->connection == nullptr) {  // `stop` has to know of a post that waits for a link
    return Step::delegate;
  }
  const Ref core = Ref::share(self.core);  // encoding may run arbitrary code
  const Step step = await_or_delegate(self.host->post(*peer, ascii_of(type), payload), result);
  return step == Step::await ? Step::returned : step;
}

std::optional<Seconds> timeout_of(PyObject* given) noexcept {
  if (given == nullptr || given == Py_None) {
    return given == nullptr ? kDefaultTimeout : Seconds{std::numeric_limits<double>::infinity()};
  }
  if (std::int64_t whole = 0; PyLong_CheckExact(given) && integer_of(given, whole)) {
    return Seconds{static_cast<double>(whole)};
  }
  return PyFloat_CheckExact(given) ? std::optional(Seconds{PyFloat_AS_DOUBLE(given)}) : std::nullopt;
}

Step request(NativeCall& call, PyObject** result) {
  const NodeCallsObject& self = *as_calls(call.self);
  const auto [peer_id, type, payload, given_timeout, priority, compress] = call.first<6>();
  const std::optional<Seconds> timeout = timeout_of(given_timeout);
  node::Peer* const peer = timeout && *timeout > Seconds{0} && priority == nullptr && compress == nullptr
                               ? direct_peer(self, peer_id, type)
                               : nullptr;
  if (!timeout || peer == nullptr) {
    return Step::delegate;
  }
  const Ref core = Ref::share(self.core);
  NodeHost& host = *self.host;
  std::uint64_t number = 0;
  Ref future = Ref::steal(host.request(*peer, ascii_of(type), or_none(payload), *timeout, host.linger(), {}, number));
  if (future) {
    call.state = PyLong_FromUnsignedLongLong(number);
    if (call.state == nullptr) {
      host.forget(number);
      return Step::raised;
    }
  }
  return await_or_delegate(future.release(), result);
}

Step finish_request(NativeCall& call, PyObject* value, PyObject** result) {
  if (value != nullptr) [[likely]] {
    *result = Py_NewRef(value);
    return Step::returned;
  }
  // The caller may have been cancelled. A node that was restarted meanwhile does not know the number.
  if (NodeHost* const host = as_calls(call.self)->host; host != nullptr && call.state != nullptr) {
    host->forget(PyLong_AsUnsignedLongLong(call.state));
  }
  return Step::raised;
}

// For one payload. The third name is no identifier, since `*payloads` cannot be given by keyword.
constexpr NativeOperation kPost{
    .name = "node.post",
    .run = Guarded<post, Step::raised>::call,
    .parameters = {"peer_id", "message_type", "*payloads"},
    .required = 3,
    .positional = 3,
    .synchronous = true,
};
constexpr NativeOperation kRequest{
    .name = "node.request",
    .run = Guarded<request, Step::raised>::call,
    .parameters = {"peer_id", "message_type", "payload", "timeout", "priority", "compress"},
    .required = 2,
    .positional = 3,
    .resume = Guarded<finish_request, Step::raised>::call,
};

PyObject* respond(PyObject* core, PyObject* const* arguments, Py_ssize_t count) {
  const auto [message, payload, failed] = unpack<3>(arguments, count);
  NodeHost* const host = host_of(core);
  const MessageObject* const request = count == 3 ? message_of(message) : nullptr;
  if (host == nullptr || request == nullptr) {
    return PyErr_Format(PyExc_TypeError, "respond() takes a Message, a payload, and whether it is a failure");
  }
  node::Peer* const peer = host->require_peer(ascii_of(request->sender));
  const bool sent =
      peer != nullptr && host->respond(*peer, request->request, payload, failed == Py_True, request->priority);
  return sent ? Py_NewRef(Py_None) : nullptr;
}

PyMethodDef respond_method = {"respond", method(Guarded<respond>::call), METH_FASTCALL,
                              "respond($self, request, payload, failed, /)\n--\n\n"
                              "Respond to a request; if it failed, the payload is the error's text."};

// ---- the type

PyObject* get_core(PyObject* object, void* /*unused*/) { return Py_NewRef(or_none(as_calls(object)->core)); }

int set_core(PyObject* object, PyObject* value, void* /*unused*/) {
  as_calls(object)->host = value != nullptr ? host_of(value) : nullptr;
  Py_XSETREF(as_calls(object)->core, Py_XNewRef(value));
  return 0;
}

PyMemberDef members[] = {{"_http_peers", T_OBJECT_EX, offsetof(NodeCallsObject, http_peers), 0, nullptr},
                         {"_waiters", T_OBJECT_EX, offsetof(NodeCallsObject, waiters), 0, nullptr},
                         {"_spill", T_OBJECT_EX, offsetof(NodeCallsObject, spill), 0, nullptr}};

PyGetSetDef getters[] = {{"_core", get_core, set_core, "Node: the native part; None while it does not run.", nullptr}};

}  // namespace

bool register_node_calls(PyObject* module, PyObject* core_type) {
  add_operations<NodeCallsObject>({&kPost, &kRequest});
  const Ref made = Ref::steal(PyDescr_NewMethod(reinterpret_cast<PyTypeObject*>(core_type), &respond_method));
  return made && PyObject_SetAttrString(core_type, respond_method.ml_name, made.get()) == 0 &&
         add_type<NodeCallsObject>(module,
                                   {.name = "peercore._core.NodeCalls", .members = members, .getters = getters});
}

}  // namespace peercore::bindings
