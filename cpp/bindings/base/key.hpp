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
/// goes in as a number, so that `1`, `1.0` and `True` stay one key. A str subclass that overrides neither hashing nor
/// comparison counts as a str, and comes back from `to_object` as a plain one.
///
/// Use one ring for each table. The ring does not count uses, so `forget` would free a number that another table holds.
///
/// All calls need the GIL. `resolve` and `resolve_known` (unless the key `is_text`), `drop_forgotten` and `clear` may
/// run Python code: `__hash__`, `__eq__` or `__del__`. That code can re-enter the ring, or let another thread run.
class KeyRing {
 public:
  /// Tag of keys that are object numbers; 1, 2 and 4 are text of that many bytes a character.
  static constexpr std::uint8_t kObjectTag = 0;

  /// Sets `out` to the table key for `key`, and adds an unknown object to the ring. Returns false with a Python error
  /// set (TypeError: unhashable). For text, `out` points into `key`, and is valid while that lives. Otherwise it points
  /// into the ring, and the next `resolve` or `resolve_known` overwrites it, so use it before any Python code runs.
  [[nodiscard]] bool resolve(PyObject* key, KeyView& out);
  /// Like `resolve`, for look-ups: an object that is not in the ring gets a key that no table holds.
  [[nodiscard]] bool resolve_known(PyObject* key, KeyView& out);

  /// The Python object of a key: a new str, or the kept object. New reference, or null with a Python error set.
  [[nodiscard]] PyObject* to_object(const KeyView& key) const;

  /// Notes that a key has left its table. The object itself is dropped by `drop_forgotten`, outside the table.
  void forget(const KeyView& key);
  /// Drops what `forget` noted. May run Python code, so do not call it while the table is being changed.
  void drop_forgotten() {
    if (!leaving_.empty()) [[unlikely]] {
      drop_leaving();
    }
  }

  /// For the garbage collector: the owner calls these from its `tp_traverse` and `tp_clear`.
  [[nodiscard]] int traverse(visitproc visit, void* arg) const;
  void clear() noexcept;

  /// Whether a key goes in as its own characters: resolving it then runs no Python code and leaves nothing behind.
  [[nodiscard]] static bool is_text(PyObject* key) noexcept;

 private:
  [[nodiscard]] static KeyView text_view(PyObject* key);
  [[nodiscard]] bool number_of(PyObject* key, bool add, std::uint64_t& number);
  void object_view(std::uint64_t number, KeyView& out) noexcept;
  void drop_leaving();
  /// Restores an entry that `drop_leaving` has popped from the dict, if the key came into use again during the pop.
  void put_back(PyObject* numbers, PyObject* object, PyObject* value);

  struct Kept {
    Ref object;                   ///< null: the number is free
    bool leaving = false;         ///< its key is in no table, and was not resolved since
    std::uint32_t returning = 0;  ///< `put_back` calls in progress, during which the number must not be freed
  };

  Ref numbers_;                                      ///< dict: object -> int
  std::vector<Kept> objects_;                        ///< by number
  std::vector<std::uint64_t> free_;                  ///< numbers to reuse
  std::vector<std::uint64_t> leaving_;               ///< numbers that wait for `drop_forgotten`
  std::array<char, sizeof(std::uint64_t)> bytes_{};  ///< the last resolved number, to which `out` points
};

inline bool KeyRing::is_text(PyObject* key) noexcept {
  return PyUnicode_CheckExact(key) || (PyUnicode_Check(key) && Py_TYPE(key)->tp_hash == PyUnicode_Type.tp_hash &&
                                       Py_TYPE(key)->tp_richcompare == PyUnicode_Type.tp_richcompare);
}

inline KeyView KeyRing::text_view(PyObject* key) {
  Py_hash_t hash = cached_str_hash(key);
  if (hash == -1) {
    hash = PyObject_Hash(key);
  }
  const auto width = static_cast<std::uint8_t>(PyUnicode_KIND(key));
  return {{static_cast<const char*>(PyUnicode_DATA(key)), static_cast<std::size_t>(PyUnicode_GET_LENGTH(key)) * width},
          static_cast<std::uint64_t>(hash),
          width};
}

inline bool KeyRing::resolve(PyObject* key, KeyView& out) {
  if (is_text(key)) [[likely]] {
    out = text_view(key);
    return true;
  }
  std::uint64_t number = 0;
  if (!number_of(key, true, number)) {
    return false;
  }
  object_view(number, out);
  return true;
}

}  // namespace peercore::bindings
