// What a router remembers: the messages that it has sent, and how its peers have answered.
#include <cstring>
#include <optional>

#include "queue/queue_messages.hpp"
#include "routing/message_router.hpp"

namespace peercore::bindings {
namespace {

MessageId id_of_text(PyObject* text) noexcept { return {reinterpret_cast<std::uintptr_t>(text)}; }

// False with a Python error set. Add: whether an object that is not known yet gets a number.
bool read_id(RouterState& state, PyObject* object, bool add, MessageId& id) {
  if (KeyRing::is_text(object)) {
    id = id_of_text(object);
    return PyUnicode_GetLength(object) >= 0;  // which lays out a str of the old C API, before CPython 3.12
  }
  KeyView view;
  if (!(add ? state.others.resolve(object, view) : state.others.resolve_known(object, view))) {
    return false;
  }
  std::uint64_t number = 0;
  std::memcpy(&number, view.text.data(), sizeof number);
  id.bits = static_cast<std::uintptr_t>(number << 1U | 1U);
  return true;
}

// The table lets go of an id. A str runs no code when it goes; the others wait for `settle`.
void release(void* others, const MessageId& id) {
  if (id.is_text()) {
    Py_DECREF(id.text());
  } else {
    const std::uint64_t number = id.bits >> 1U;
    static_cast<KeyRing*>(others)->forget(
        {{reinterpret_cast<const char*>(&number), sizeof number}, 0, KeyRing::kObjectTag});
  }
}

// What nearly every id is: no Python code runs for it, and nothing can fail.
bool is_plain_text(PyObject* id) noexcept { return PyUnicode_CheckExact(id) && PyUnicode_IS_COMPACT_ASCII(id); }

Begun begin(RouterState& state, const MessageId& id, std::uint32_t hash, Seconds now) {
  const bool begun = state.sent.begin(id, hash, now);
  if (begun && id.is_text()) {
    Py_INCREF(id.text());
  }
  state.others.settle();
  return begun ? Begun::yes : Begun::duplicate;
}

[[gnu::cold]] [[gnu::noinline]] Begun begin_any(RouterState& state, PyObject* object, Seconds now) {
  // A class derived from str may refer to anything; what is kept is the plain text.
  const Ref id = KeyRing::is_text(object) ? Ref::steal(PyUnicode_FromObject(object)) : Ref::share(object);
  MessageId known{};
  return id && read_id(state, id.get(), true, known) ? begin(state, known, state.hash(known.bytes()), now)
                                                     : Begun::failed;
}

[[gnu::noinline]] void end_any(RouterState& state, PyObject* id, bool arrived) {
  PyObject *type = nullptr, *value = nullptr, *traceback = nullptr;
  PyErr_Fetch(&type, &value, &traceback);
  if (MessageId known{}; read_id(state, id, false, known)) {
    state.sent.end(known, state.hash(known.bytes()), arrived);
  }
  state.others.settle();
  PyErr_Restore(type, value, traceback);
}

}  // namespace

std::string_view MessageId::bytes() const noexcept {
  if (!is_text()) {
    return {reinterpret_cast<const char*>(&bits), sizeof bits};
  }
  return {static_cast<const char*>(PyUnicode_DATA(text())),
          static_cast<std::size_t>(PyUnicode_GET_LENGTH(text())) * static_cast<std::size_t>(PyUnicode_KIND(text()))};
}

bool MessageId::operator==(const MessageId& other) const noexcept {
  return bits == other.bits || (is_text() && other.is_text() && PyUnicode_Compare(text(), other.text()) == 0);
}

RouterState::RouterState(const crypto::HashKey& key) : hash_key(key), sent(routing::SentMessagesLimits{}) {
  sent.on_forget(release, &others);
}

RouterState::~RouterState() {
  sent.each([this](const MessageId& id, Seconds /*begun*/) { release(&others, id); });
}

std::optional<std::uint32_t> expect_message(const RouterState& state, PyObject* id) noexcept {
  if (!is_plain_text(id)) [[unlikely]] {
    return std::nullopt;
  }
  const std::uint32_t hash = state.hash(ascii_of(id));
  state.sent.prefetch(hash);
  return hash;
}

Begun begin_message(RouterState& state, PyObject* id, std::optional<std::uint32_t> hash, Seconds now) {
  return hash ? begin(state, id_of_text(id), *hash, now) : begin_any(state, id, now);
}

void end_message(RouterState& state, PyObject* id, bool arrived) {
  if (!arrived || !is_plain_text(id) || !state.sent.end_newest(id_of_text(id))) [[unlikely]] {
    end_any(state, id, arrived);
  }
}

PyObject* id_object(const RouterState& state, const MessageId& id) {
  if (id.is_text()) {
    return Py_NewRef(id.text());
  }
  const std::uint64_t number = id.bits >> 1U;
  return state.others.to_object({{reinterpret_cast<const char*>(&number), sizeof number}, 0, KeyRing::kObjectTag});
}

bool peer_key(RouterState& state, PyObject* peer, KeyView& key) {
  return KeyRing::is_text(peer) && state.others.resolve(peer, key);
}

[[gnu::noinline]] void note_send(RouterState& state, PyObject* peer, bool arrived, double suspended_at) {
  KeyView key;
  if (!peer_key(state, peer, key)) {
    return;
  }
  const Seconds now = SystemClock().monotonic();
  if (!arrived) {
    state.scores.failed(key, now);
  } else {
    state.scores.arrived(key, now, suspended_at != 0.0 ? std::optional(now - Seconds{suspended_at}) : std::nullopt);
  }
}

[[gnu::noinline]] PyObject* new_routed_id() {
  const std::string id = "msg_" + new_message_id();
  return PyUnicode_FromStringAndSize(id.data(), static_cast<Py_ssize_t>(id.size()));
}

}  // namespace peercore::bindings
