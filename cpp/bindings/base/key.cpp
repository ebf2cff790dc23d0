#include "base/key.hpp"

#include <limits>
#include <utility>

namespace peercore::bindings {
namespace {

constexpr std::uint64_t kUnknown = std::numeric_limits<std::uint64_t>::max();

// Numbers are consecutive; the table wants every bit to matter (finaliser of SplitMix64).
std::uint64_t mix(std::uint64_t x) noexcept {
  x = (x ^ (x >> 30U)) * 0xBF58476D1CE4E5B9U;
  x = (x ^ (x >> 27U)) * 0x94D049BB133111EBU;
  return x ^ (x >> 31U);
}

std::uint64_t number_in(const KeyView& key) noexcept {
  std::uint64_t number = 0;
  std::memcpy(&number, key.text.data(), sizeof number);
  return number;
}

}  // namespace

bool KeyRing::resolve_known(PyObject* key, KeyView& out) {
  if (is_text(key)) {
    out = text_view(key);
    return true;
  }
  std::uint64_t number = 0;
  if (!number_of(key, false, number)) {
    return false;
  }
  object_view(number, out);
  return true;
}

PyObject* KeyRing::to_object(const KeyView& key) const {
  if (key.tag == kObjectTag) {
    return Py_NewRef(objects_[number_in(key)].object.get());
  }
  return PyUnicode_FromKindAndData(key.tag, key.text.data(), static_cast<Py_ssize_t>(key.text.size() / key.tag));
}

void KeyRing::forget(const KeyView& key) {
  if (key.tag == kObjectTag) {
    leaving_.push_back(number_in(key));
    objects_[leaving_.back()].leaving = true;
  }
}

// The number must not be freed meanwhile: the dict would keep it, and it would then name another object.
void KeyRing::put_back(PyObject* numbers, PyObject* object, PyObject* value) {
  const std::uint64_t number = PyLong_AsUnsignedLongLong(value);
  if (number >= objects_.size() || !objects_[number].object) {
    return;
  }
  const Ref kept = Ref::share(objects_[number].object.get());
  ++objects_[number].returning;
  if (PyDict_SetDefault(numbers, object, value) == nullptr) {
    PyErr_WriteUnraisable(object);
  }
  if (number >= objects_.size() || objects_[number].object.get() != kept.get() || objects_[number].returning == 0) {
    return;  // the ring was cleared meanwhile
  }
  if (--objects_[number].returning == 0 && objects_[number].leaving) {
    leaving_.push_back(number);
  }
}

// Removing an object from the dict runs its `__hash__` and `__eq__`, which may re-enter this function, even with the
// same key.
[[gnu::noinline]] void KeyRing::drop_leaving() {
  while (!leaving_.empty()) {
    const std::uint64_t number = leaving_.back();
    leaving_.pop_back();
    if (!objects_[number].leaving || objects_[number].returning != 0) {
      continue;
    }
    const Ref numbers = Ref::share(numbers_.get());
    const Ref object = Ref::share(objects_[number].object.get());
    const Ref taken = Ref::steal(PyObject_CallMethod(numbers.get(), "pop", "OO", object.get(), Py_None));
    if (!taken) {
      // Its __hash__ or __eq__ broke meanwhile. It stays in the dict under its number, which is not used again.
      PyErr_WriteUnraisable(object.get());
      continue;
    }
    const bool other = taken.get() != Py_None && PyLong_AsUnsignedLongLong(taken.get()) != number;
    if (other) {
      put_back(numbers.get(), object.get(), taken.get());  // of an equal key that came in the meantime
    }
    if (number >= objects_.size() || objects_[number].object.get() != object.get()) {
      continue;  // a re-entrant call has dropped it
    }
    if (objects_[number].returning != 0) {
      continue;
    }
    if (objects_[number].leaving) {
      objects_[number] = {};
      free_.push_back(number);
    } else if (!other && taken.get() != Py_None) {
      put_back(numbers.get(), object.get(), taken.get());  // it is in use again
    }
  }
}

bool KeyRing::number_of(PyObject* key, bool add, std::uint64_t& number) {
  if (!numbers_) {
    numbers_ = Ref::steal(PyDict_New());
    if (!numbers_) {
      return false;
    }
  }
  const Ref numbers = Ref::share(numbers_.get());  // `clear` may come in between
  PyObject* known = PyDict_GetItemWithError(numbers.get(), key);
  if (known == nullptr && PyErr_Occurred() != nullptr) {
    return false;
  }
  if (known == nullptr && !add) {
    number = kUnknown;
    return true;
  }
  if (known == nullptr) {
    // Taken before the dict is touched: setting an item can run the key's __eq__, which may come back here.
    if (free_.empty()) {
      number = objects_.size();
      objects_.emplace_back();
    } else {
      number = free_.back();
      free_.pop_back();
    }
    objects_[number].object = Ref::share(key);
    const Ref value = Ref::steal(PyLong_FromUnsignedLongLong(number));
    known = value ? PyDict_SetDefault(numbers.get(), key, value.get()) : nullptr;
    if (known != value.get() || known == nullptr) {  // an error, or a re-entrant call added it first
      if (number < objects_.size()) {
        objects_[number] = {};
        free_.push_back(number);
      }
      if (known == nullptr) {
        return false;
      }
    }
  }
  number = PyLong_AsUnsignedLongLong(known);
  if (add && number < objects_.size()) {
    objects_[number].leaving = false;
  }
  return true;
}

void KeyRing::object_view(std::uint64_t number, KeyView& out) noexcept {
  std::memcpy(bytes_.data(), &number, sizeof number);
  out = {{bytes_.data(), bytes_.size()}, mix(number), kObjectTag};
}

int KeyRing::traverse(visitproc visit, void* arg) const {
  Py_VISIT(numbers_.get());
  for (const Kept& kept : objects_) {
    Py_VISIT(kept.object.get());
  }
  return 0;
}

void KeyRing::clear() noexcept {
  free_.clear();
  leaving_.clear();
  const Ref numbers = std::move(numbers_);
  const std::vector<Kept> objects = std::exchange(objects_, {});
}

}  // namespace peercore::bindings
