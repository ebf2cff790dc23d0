#pragma once

#include <array>
#include <cstdint>
#include <cstring>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/base/key_table.hpp"

namespace peercore::bindings {

/// Any hashable Python object as a key of a KeyTable, with CPython's notion of equality.
///
/// A str goes in as its own characters, with the hash that CPython keeps in it: no reference is held and no hash
/// computed. Every other object (None, int, tuple, a str subclass with an `__eq__` of its own) is kept in a dict and
/// goes in as a number, so that `1`, `1.0` and `True` stay one key. Thread safety: the GIL. `resolve` may run Python
/// code (`__hash__`, `__eq__`), the rest does not.
class KeyRing {
 public:
  /// Tag of keys that are object numbers; 1, 2 and 4 are text of that many bytes a character.
  static constexpr std::uint8_t kObjectTag = 0;

  /// False with a Python error set (TypeError: unhashable). `out` is valid until the next call.
  [[nodiscard]] bool resolve(PyObject* key, KeyView& out);
  /// Like `resolve`, for look-ups: an object that is not in the ring gets a key that no table holds.
  [[nodiscard]] bool resolve_known(PyObject* key, KeyView& out);

  /// The Python object of a key: a new str, or the kept object. New reference, or null with a Python error set.
  [[nodiscard]] PyObject* to_object(const KeyView& key) const;

  /// Notes that a key has left its table. The object itself is dropped by `drop_forgotten`, outside the table.
  void forget(const KeyView& key);
  /// Drops what `forget` noted. May run Python code (`__del__`); do not call it while the table is being changed.
  void drop_forgotten() {
    if (!leaving_.empty()) [[unlikely]] {
      drop_leaving();
    }
  }

  /// For a ring's owner: everything it keeps alive.
  [[nodiscard]] int traverse(visitproc visit, void* arg) const;
  void clear() noexcept;

  /// Whether a key goes in as its own characters: resolving it then runs no Python code and leaves nothing behind.
  [[nodiscard]] static bool is_text(PyObject* key) noexcept;

 private:
  [[nodiscard]] static bool text_view(PyObject* key, KeyView& out);
  [[nodiscard]] bool number_of(PyObject* key, bool add, std::uint64_t& number);
  void object_view(std::uint64_t number, KeyView& out) noexcept;
  void drop_leaving();
  void put_back(PyObject* numbers, PyObject* object, PyObject* value);

  struct Kept {
    Ref object;                   ///< null: the number is free
    bool leaving = false;         ///< its key is in no table, and was not resolved since
    std::uint32_t returning = 0;  ///< threads that put it back into the dict, which runs `__eq__`
  };

  Ref numbers_;                ///< dict: object -> int
  std::vector<Kept> objects_;  ///< by number
  std::vector<std::uint64_t> free_;
  std::vector<std::uint64_t> leaving_;
  std::array<char, sizeof(std::uint64_t)> bytes_{};
};

inline bool KeyRing::is_text(PyObject* key) noexcept {
  return PyUnicode_CheckExact(key) || (PyUnicode_Check(key) && Py_TYPE(key)->tp_hash == PyUnicode_Type.tp_hash &&
                                       Py_TYPE(key)->tp_richcompare == PyUnicode_Type.tp_richcompare);
}

inline bool KeyRing::text_view(PyObject* key, KeyView& out) {
  if (!make_str_ready(key)) {
    return false;
  }
  Py_hash_t hash = cached_str_hash(key);
  if (hash == -1) {
    hash = PyObject_Hash(key);
  }
  const auto width = static_cast<std::uint8_t>(PyUnicode_KIND(key));
  out = {{static_cast<const char*>(PyUnicode_DATA(key)), static_cast<std::size_t>(PyUnicode_GET_LENGTH(key)) * width},
         static_cast<std::uint64_t>(hash),
         width};
  return true;
}

inline bool KeyRing::resolve(PyObject* key, KeyView& out) {
  if (is_text(key)) [[likely]] {
    return text_view(key, out);
  }
  std::uint64_t number = 0;
  if (!number_of(key, true, number)) {
    return false;
  }
  object_view(number, out);
  return true;
}

}  // namespace peercore::bindings
