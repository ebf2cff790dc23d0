#pragma once

#include <optional>
#include <unordered_map>
#include <vector>

#include "base/bindings.hpp"
#include "peercore/outbox/schedule.hpp"

namespace peercore::bindings {

/// Gives each of a store's recipient keys the number by which a schedule knows it. No number is used twice.
///
/// A key may be any hashable object, so these methods can run Python code. Thread safety: the GIL.
class RecipientTable {
 public:
  [[nodiscard]] std::optional<outbox::RecipientId> find(pybind11::handle key) const {
    PyObject* const number = PyDict_GetItemWithError(numbers_.ptr(), key.ptr());
    throw_unless(number != nullptr || PyErr_Occurred() == nullptr);
    return number != nullptr ? std::optional(PyLong_AsUnsignedLongLong(number)) : std::nullopt;
  }

  [[nodiscard]] outbox::RecipientId number_of(pybind11::handle key) {
    if (const std::optional<outbox::RecipientId> known = find(key)) {
      return *known;
    }
    const outbox::RecipientId number = ++last_number_;
    keys_.emplace(number, pybind11::reinterpret_borrow<pybind11::object>(key));
    numbers_[key] = number;
    return number;
  }

  [[nodiscard]] pybind11::object key_of(outbox::RecipientId number) const { return keys_.at(number); }

  /// Drops the keys that the schedule has forgotten, once they are the majority. Only between claims.
  void prune(const outbox::Schedule& schedule) {
    constexpr outbox::Count kSlack = 64;
    if (std::ssize(keys_) <= 2 * schedule.max_known() + kSlack) {
      return;
    }
    std::vector<outbox::RecipientId> numbers;  // a copy, since a key's finalizer may add to the table
    numbers.reserve(keys_.size());
    for (const auto& each : keys_) {
      numbers.push_back(each.first);
    }
    for (const outbox::RecipientId number : numbers) {
      if (!schedule.knows(number)) {
        const auto dropped = keys_.extract(number);
        throw_unless(!dropped || PyDict_DelItem(numbers_.ptr(), dropped.mapped().ptr()) == 0);
      }
    }
  }

  int traverse(visitproc visit, void* arg) const {
    Py_VISIT(numbers_.ptr());
    for (const auto& each : keys_) {
      Py_VISIT(each.second.ptr());
    }
    return 0;
  }

  void clear() {
    const auto dropped = std::exchange(keys_, {});
    numbers_.clear();
  }

 private:
  pybind11::dict numbers_;
  std::unordered_map<outbox::RecipientId, pybind11::object> keys_;
  outbox::RecipientId last_number_ = 0;
};

}  // namespace peercore::bindings
