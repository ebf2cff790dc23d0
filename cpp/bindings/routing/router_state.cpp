#include "routing/router_state.hpp"

#include <cstring>
#include <utility>
#include <vector>

namespace peercore::bindings {

std::string_view RouterState::MessageId::bytes() const noexcept {
  if (text == nullptr) {
    return {reinterpret_cast<const char*>(&number), sizeof number};
  }
  return {static_cast<const char*>(PyUnicode_DATA(text)),
          static_cast<std::size_t>(PyUnicode_GET_LENGTH(text)) * static_cast<std::size_t>(PyUnicode_KIND(text))};
}

bool RouterState::MessageId::operator==(const MessageId& other) const noexcept {
  if (text == other.text) {
    return number == other.number;
  }
  return text != nullptr && other.text != nullptr && PyUnicode_Compare(text, other.text) == 0;
}

RouterState::RouterState(const crypto::HashKey& key) : hash_key_(key) {
  sent_.on_forget([](void* self, const MessageId& id) { static_cast<RouterState*>(self)->release(id); }, this);
}

RouterState::~RouterState() {
  sent_.each([this](const MessageId& id, Seconds /*sent_at*/) { release(id); });
}

// Freeing a str runs no Python code. Other objects may, so `drop_forgotten` frees them outside the table.
void RouterState::release(const MessageId& id) {
  if (id.text != nullptr) {
    Py_DECREF(id.text);
  } else {
    object_keys_.forget(id.object_key());
  }
}

// `add`: whether an unknown object gets a number. False with a Python error set.
bool RouterState::to_message_id(PyObject* object, bool add, MessageId& id) {
  if (KeyRing::is_text(object)) [[likely]] {
    id.text = object;
    return true;
  }
  KeyView view;
  if (!(add ? object_keys_.resolve(object, view) : object_keys_.resolve_known(object, view))) {
    return false;
  }
  std::memcpy(&id.number, view.text.data(), sizeof id.number);
  return true;
}

std::uint32_t RouterState::hash(const MessageId& id) const noexcept {
  return static_cast<std::uint32_t>(crypto::siphash13(hash_key_, id.bytes()));
}

RouterState::Begin RouterState::begin_message(PyObject* id) {
  // An instance of a str subclass may refer to anything, so a copy of exact type is stored.
  const Ref stored = KeyRing::is_text(id) ? Ref::steal(PyUnicode_FromObject(id)) : Ref::share(id);
  MessageId key;
  if (!stored || !to_message_id(stored.get(), true, key)) {
    return Begin::raised;
  }
  const bool is_new = sent_.begin(key, hash(key), SystemClock::coarse_monotonic());
  if (is_new) {
    Py_XINCREF(key.text);
  }
  object_keys_.drop_forgotten();
  return is_new ? Begin::begun : Begin::duplicate;
}

void RouterState::end_message(PyObject* id, bool delivered) {
  if (delivered && PyUnicode_CheckExact(id) && sent_.end_newest({.text = id})) [[likely]] {
    return;
  }
  const SavedError saved;
  if (MessageId key; to_message_id(id, false, key)) {
    sent_.end(key, hash(key), delivered);
  }
  object_keys_.drop_forgotten();
}

PyObject* RouterState::sent_ages() const {
  const Seconds now = SystemClock().monotonic();
  std::vector<std::pair<Ref, Seconds>> ids;  // a copy, because an id's __hash__ may send messages
  sent_.each([&](const MessageId& id, Seconds sent_at) {
    ids.emplace_back(id.text != nullptr ? Ref::share(id.text) : Ref::steal(object_keys_.to_object(id.object_key())),
                     sent_at);
  });
  Ref ages = Ref::steal(PyDict_New());
  for (const auto& [id, sent_at] : ids) {
    const Ref age = Ref::steal(PyFloat_FromDouble((now - sent_at).count()));
    if (!ages || !age || !id || PyDict_SetItem(ages.get(), id.get(), age.get()) < 0) {
      return nullptr;
    }
  }
  return ages.release();
}

}  // namespace peercore::bindings
