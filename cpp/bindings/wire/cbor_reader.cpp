#include "wire/cbor_reader.hpp"

#include <cstring>
#include <limits>
#include <new>
#include <optional>
#include <string>

#include "base/datetime.hpp"
#include "peercore/base/large_memory.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/wire/cbor/equal_hashes.hpp"
#include "peercore/wire/cbor/reader.hpp"
#include "peercore/wire/cbor/text.hpp"
#include "wire/json_keys.hpp"

namespace peercore::bindings {
namespace {

using wire::cbor::EqualHashes;
using wire::cbor::Flaw;

// Texts up to here are copied in place, and only looked at again when they turn out not to be ASCII.
constexpr std::size_t kShort = 256;

// Makes Python objects for the reader, and owns none.
class PythonValues {
 public:
  using Value = PyObject*;

  PythonValues(std::size_t bytes, PyObject* tags) noexcept : bytes_(bytes), tags_(tags) {}

  /// Why the last one could not be made; `none` when a Python error is set.
  [[nodiscard]] Flaw flaw() const noexcept { return flaw_; }

  static void drop(PyObject* value) noexcept { Py_DECREF(value); }

  static PyObject* null() noexcept { return shared(Py_None); }
  static PyObject* boolean(bool value) noexcept { return shared(value ? Py_True : Py_False); }
  static PyObject* real(double value) noexcept { return PyFloat_FromDouble(value); }

  static PyObject* positive(std::uint64_t number) noexcept {
    return number <= kMaxValue ? PyLong_FromLongLong(static_cast<long long>(number))
                               : PyLong_FromUnsignedLongLong(number);
  }
  static PyObject* negative(std::uint64_t number) noexcept {
    if (number <= kMaxValue) {
      return PyLong_FromLongLong(-1 - static_cast<long long>(number));
    }
    return complement(PyLong_FromUnsignedLongLong(number));
  }
  static PyObject* big(std::string_view digits, bool negative) noexcept {
    PyObject* const number = PyObject_CallMethod(reinterpret_cast<PyObject*>(&PyLong_Type), "from_bytes", "y#s",
                                                 digits.data(), static_cast<Py_ssize_t>(digits.size()), "big");
    return negative ? complement(number) : number;
  }

  PyObject* text(std::string_view text) noexcept {
    if (text.size() <= kShort) {
      PyObject* const made = PyUnicode_New(static_cast<Py_ssize_t>(text.size()), '~');
      // The empty str is a singleton and must not be written to.
      if (made == nullptr || text.empty() ||
          wire::cbor::copy_ascii(text.data(), text.size(), reinterpret_cast<char*>(PyUnicode_1BYTE_DATA(made)))) {
        return made;
      }
      Py_DECREF(made);
    }
    PyObject* const made = PyUnicode_DecodeUTF8(text.data(), static_cast<Py_ssize_t>(text.size()), "strict");
    if (made == nullptr && PyErr_ExceptionMatches(PyExc_UnicodeDecodeError) != 0) {
      PyErr_Clear();
      flaw_ = Flaw::not_utf8;
    }
    return made;
  }
  /// Returns the string for a map key, which must be shorter than the table's limit.
  PyObject* key(std::string_view name) noexcept {
    if (PyObject* const known = keys_.find_known(name); known != nullptr) [[likely]] {
      return known;
    }
    char ascii[wire::cbor::kOneByteFollows];
    return wire::cbor::copy_ascii(name.data(), name.size(), ascii) ? keys_.find(name) : text(name);
  }
  static PyObject* bytes(std::string_view bytes) noexcept {
    if (bytes.size() < 2 * kLargePage) [[likely]] {
      return PyBytes_FromStringAndSize(bytes.data(), static_cast<Py_ssize_t>(bytes.size()));
    }
    PyObject* const made = PyBytes_FromStringAndSize(nullptr, static_cast<Py_ssize_t>(bytes.size()));
    if (made != nullptr) {
      prefer_large_pages(PyBytes_AS_STRING(made), bytes.size());
      std::memcpy(PyBytes_AS_STRING(made), bytes.data(), bytes.size());
    }
    return made;
  }
  static PyObject* time(const ZonedTime& time) { return make_datetime(time); }

  [[nodiscard]] bool knows_tag(std::uint64_t tag) const noexcept {
    const Ref number = Ref::steal(tags_ != nullptr ? positive(tag) : nullptr);
    return number && PyDict_Contains(tags_, number.get()) == 1;
  }
  PyObject* tagged(std::uint64_t tag, PyObject* content) const noexcept {
    const Ref held = Ref::steal(content);
    const Ref number = Ref::steal(positive(tag));
    const Ref make = Ref::steal(number ? PyObject_GetItem(tags_, number.get()) : nullptr);
    return make ? PyObject_CallOneArg(make.get(), content) : nullptr;
  }

  // A container is kept from the garbage collector, which may run Python code, until it is whole.
  static PyObject* list(std::uint64_t count, bool hashable) noexcept {
    const auto size = static_cast<Py_ssize_t>(count);
    PyObject* const made = hashable ? PyTuple_New(size) : PyList_New(size);
    if (made != nullptr && (size > 0 || !hashable)) {  // the empty tuple is a singleton
      PyObject_GC_UnTrack(made);
    }
    return made;
  }
  static void set_item(PyObject* list, std::uint64_t index, PyObject* value) noexcept {
    const auto at = static_cast<Py_ssize_t>(index);
    if (PyList_CheckExact(list)) {
      PyList_SET_ITEM(list, at, value);
    } else {
      PyTuple_SET_ITEM(list, at, value);
    }
  }

  static PyObject* map(std::uint64_t count) noexcept { return new_presized_dict(count); }
  bool put(PyObject* map, PyObject* key, PyObject* value) noexcept {
    const bool done = may_take(map, PyDict_GET_SIZE(map), key) && PyDict_SetItem(map, key, value) == 0;
    Py_DECREF(key);
    Py_DECREF(value);
    return done;
  }

  static PyObject* set(bool hashable) noexcept { return hashable ? PyFrozenSet_New(nullptr) : PySet_New(nullptr); }
  bool add(PyObject* set, PyObject* value) noexcept {
    const bool done = may_take(set, PySet_GET_SIZE(set), value) && PySet_Add(set, value) == 0;
    Py_DECREF(value);
    return done;
  }

  static PyObject* finish_list(PyObject* list) noexcept {
    if (PyList_CheckExact(list) || PyTuple_GET_SIZE(list) > 0) {
      PyObject_GC_Track(list);
    }
    return list;
  }
  PyObject* finish(PyObject* container, std::uint64_t count) noexcept {
    const Py_ssize_t size = PyDict_CheckExact(container) ? PyDict_GET_SIZE(container) : PySet_GET_SIZE(container);
    if (size == static_cast<Py_ssize_t>(count)) [[likely]] {
      return container;
    }
    Py_DECREF(container);
    flaw_ = Flaw::key_twice;
    return nullptr;
  }

 private:
  static constexpr std::uint64_t kMaxValue = std::numeric_limits<long long>::max();

  static PyObject* shared(PyObject* value) noexcept {
    Py_INCREF(value);
    return value;
  }
  // -1 minus the number, which is taken over.
  static PyObject* complement(PyObject* number) noexcept {
    const Ref held = Ref::steal(number);
    return held ? PyNumber_Invert(held.get()) : nullptr;
  }

  // Hashes of text and bytes are keyed, so a peer cannot choose collisions.
  bool may_take(PyObject* container, Py_ssize_t size, PyObject* key) noexcept {
    if (size < static_cast<Py_ssize_t>(EqualHashes::kSmall) || PyUnicode_CheckExact(key) || PyBytes_CheckExact(key))
        [[likely]] {
      return true;
    }
    const Py_hash_t hash = PyObject_Hash(key);
    if (hash == -1) {
      return false;
    }
    if (!hashes_ && !make_hashes()) {
      return false;
    }
    const bool may = hashes_->take(reinterpret_cast<std::uintptr_t>(container), static_cast<std::uint64_t>(hash));
    flaw_ = may ? flaw_ : Flaw::keys_collide;
    return may;
  }

  // False with a Python error set.
  bool make_hashes() noexcept {
    const Result<crypto::HashKey> secret = crypto::random_hash_key();
    if (!secret) {
      PyErr_SetString(PyExc_OSError, "no random bytes");
      return false;
    }
    try {
      hashes_.emplace(secret.value(), bytes_);
    } catch (const std::bad_alloc&) {
      PyErr_NoMemory();
    }
    return hashes_.has_value();
  }

  std::size_t bytes_;  // of the document
  PyObject* tags_;
  std::optional<EqualHashes> hashes_;
  Flaw flaw_ = Flaw::none;
  JsonKeys& keys_ = common_keys();
};

void raise_cbor_error(const std::string& message) {
  const Ref error = Ref::steal(PyImport_ImportModuleAttrString("peercore.cbor", "CborError"));
  if (error) {
    PyErr_SetString(error.get(), message.c_str());
  }
}

}  // namespace

PyObject* read_cbor(std::string_view bytes, PyObject* tags) {
  PythonValues values(bytes.size(), tags);
  wire::cbor::Reader<PythonValues> reader(bytes, values);
  PyObject* const value = reader.document();
  if (value == nullptr && PyErr_Occurred() == nullptr) {
    raise_cbor_error(reader.finding().message());
  }
  return value;
}

}  // namespace peercore::bindings
