#include "node/node_message.hpp"

#include <cstddef>

#include "base/registration.hpp"

namespace peercore::bindings {
namespace {

MessageObject* as_message(PyObject* object) noexcept { return reinterpret_cast<MessageObject*>(object); }

// The payload may be large: only its type is shown.
PyObject* message_repr(PyObject* object) {
  const MessageObject* self = as_message(object);
  return PyUnicode_FromFormat("<Message %R from %U: %s>", self->type, self->sender, Py_TYPE(self->payload)->tp_name);
}

PyMemberDef members[] = {
    {"sender", T_OBJECT_EX, offsetof(MessageObject, sender), READONLY, "str: the sender's peer id."},
    {"type", T_OBJECT_EX, offsetof(MessageObject, type), READONLY, "str: the message type that the sender chose."},
    {"payload", T_OBJECT_EX, offsetof(MessageObject, payload), READONLY, "What was sent, as peercore.cbor reads it."},
    {"id", T_ULONGLONG, offsetof(MessageObject, id), READONLY, "int: a number that is unique in this process."},
    {"_request", T_ULONGLONG, offsetof(MessageObject, request), READONLY, "int: the request's number; 0: one-way."},
    {"_priority", T_UBYTE, offsetof(MessageObject, priority), READONLY, "int: 0 is critical, 4 background."}};

PyObject* always_verified(PyObject* /*self*/, void* /*unused*/) { return Py_NewRef(Py_True); }

PyObject* never_anonymous(PyObject* /*self*/, void* /*unused*/) { return Py_NewRef(Py_False); }

PyGetSetDef getters[] = {
    {"verified", always_verified, nullptr, "bool: whether `sender` is authenticated; True over a link.", nullptr},
    {"anonymous", never_anonymous, nullptr,
     "bool: whether it came over onion relays, without a sender; False over a link.", nullptr}};

}  // namespace

PyObject* new_message(Ref sender, Ref type, Ref payload, std::uint64_t request, link::Priority priority) {
  static unsigned long long last_id = 0;  // the GIL
  MessageObject* made = new_untracked<MessageObject>();
  if (made != nullptr) {
    made->sender = sender.release();
    made->type = type.release();
    made->payload = payload.release();
    made->id = ++last_id;
    made->request = request;
    made->priority = priority;
    if (PyType_IS_GC(Py_TYPE(made->payload))) {  // no cycle leads through a str, bytes or a number
      PyObject_GC_Track(made);
    }
  }
  return reinterpret_cast<PyObject*>(made);
}

const MessageObject* message_of(PyObject* object) noexcept {
  return Py_IS_TYPE(object, python_type<MessageObject>) ? as_message(object) : nullptr;
}

bool register_node_message(PyObject* module) {
  return add_type<MessageObject>(module, {.name = "peercore._core.Message",
                                          .doc = "A message that came over a link. A node's handler receives it.",
                                          .flags = Py_TPFLAGS_DISALLOW_INSTANTIATION | Py_TPFLAGS_IMMUTABLETYPE,
                                          .members = members,
                                          .getters = getters,
                                          .slots = {{Py_tp_repr, slot(message_repr)}}});
}

}  // namespace peercore::bindings
