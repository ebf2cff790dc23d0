#pragma once

#include <algorithm>
#include <array>
#include <cstring>
#include <memory>
#include <vector>

#include "peercore/registry/limits.hpp"
#include "registry/registry_values.hpp"

namespace peercore::bindings {

/// One value for each field; null where it is absent.
using EntryValues = std::array<PyObject*, kEntryFields>;

/// Bytes that are written anew for each entry.
class Scratch {
 public:
  /// Where to write `more` bytes behind the first `used`, which keep what they hold.
  [[nodiscard]] char* room(std::size_t used, std::size_t more) {
    if (used + more > size_) [[unlikely]] {
      grow(used, more);
    }
    return bytes_.get() + used;
  }
  [[nodiscard]] std::string_view first(std::size_t used) const noexcept { return {bytes_.get(), used}; }

 private:
  static constexpr std::size_t kUsual = 256;

  void grow(std::size_t used, std::size_t more) {
    const std::size_t size = std::max(kUsual, 2 * (used + more));
    auto bytes = std::make_unique_for_overwrite<char[]>(size);
    copy_text(bytes.get(), first(used));
    bytes_ = std::move(bytes);
    size_ = size;
  }

  std::unique_ptr<char[]> bytes_;
  std::size_t size_ = 0;
};

/// Reads an entry from Python values, in the form of the wire (ISO text, status text, dict, list) or of an object
/// (datetime, EntryStatus, VectorClock, tuple). The view is of the values' own bytes: valid until Python code runs, or
/// after `hold`, until the reader reads again.
/// Whatever is wrong is a Refusal and never a Python error: the values are remote input.
class EntryReader {
 public:
  explicit EntryReader(NaiveTime naive) : naive_(naive) {}
  EntryReader(const EntryReader&) = delete;
  EntryReader& operator=(const EntryReader&) = delete;
  ~EntryReader() { release(); }

  /// A mapping as gossip carries it. Unknown keys are ignored.
  [[nodiscard]] registry::Refusal read_wire(PyObject* mapping);
  /// The values alone, borrowed, of a mapping as gossip carries it; false for what is none. Runs no Python code.
  [[nodiscard]] bool gather(PyObject* mapping, EntryValues& out);
  [[nodiscard]] registry::Refusal read_values(PyObject* const* values);
  /// The same in two steps, between which the caller may do something else that runs no Python code.
  [[nodiscard]] registry::Refusal begin(PyObject* const* values);
  [[nodiscard]] registry::Refusal finish();
  /// The list of capabilities and the vector clock alone; what is null is as in `base`.
  [[nodiscard]] registry::Refusal read_parts(PyObject* capabilities, PyObject* clock, const crdt::EntryView& base);
  /// `base` with another value of one field.
  [[nodiscard]] registry::Refusal read_change(std::size_t field, PyObject* value, const crdt::EntryView& base);
  /// The attributes of any object that has an entry's.
  [[nodiscard]] registry::Refusal read_object(PyObject* object);

  /// Keeps the values alive whatever Python code does.
  void hold() noexcept;
  /// Whether they are kept. If not, no Python code has run while they were read.
  [[nodiscard]] bool is_holding() const noexcept { return held_; }

  [[nodiscard]] const crdt::EntryView& view() const noexcept { return view_; }
  /// Whether the vector clock in the view has all that Python's has: counts of zero are left out.
  [[nodiscard]] bool keeps_clock() const noexcept {
    return clock_dict() == nullptr || PyDict_GET_SIZE(clock_dict()) == static_cast<Py_ssize_t>(view_.clock.size());
  }
  /// The entity id with its str's hash.
  [[nodiscard]] const KeyView& id() const noexcept { return id_; }

 private:
  void gather_from(std::size_t expected, PyObject* mapping, Py_ssize_t at, PyObject* key, PyObject* value,
                   EntryValues& out);
  void release() noexcept;
  [[nodiscard]] PyObject* clock_dict() const noexcept {
    return clock_dict_ ? clock_dict_.get() : values_[field_vector_clock];
  }
  [[nodiscard]] registry::Refusal read_first();
  [[nodiscard]] registry::Refusal read_time(std::size_t field, ZonedTime& out);
  [[nodiscard]] registry::Refusal read_datetime(PyObject* value, ZonedTime& out);
  [[nodiscard]] registry::Refusal read_status();
  [[nodiscard]] registry::Refusal read_capabilities(PyObject* list);
  [[nodiscard]] registry::Refusal unwrap_clock();
  [[nodiscard]] registry::Refusal read_clock(PyObject* dict);
  [[nodiscard]] registry::Refusal read_numbers();
  [[nodiscard]] registry::Refusal read_texts();
  [[nodiscard]] registry::Refusal read_text(std::size_t field, std::string_view& out);
  [[nodiscard]] registry::Refusal read_optional(std::size_t field, bool& is_there, std::string_view& out);

  NaiveTime naive_;
  std::array<RecentDate, 2> dates_;     ///< of registrations, and of heartbeats: the ones are older
  EntryValues values_{};                ///< borrowed, or owned while `held_`
  std::array<Ref, kEntryFields> keys_;  ///< of the mapping that was read last
  bool held_ = false;
  Ref clock_dict_;  ///< of the vector clock that was read
  crdt::EntryView view_;
  KeyView id_;
  Scratch capabilities_;
  Scratch clock_;
  std::vector<crdt::ClockView::Item> clock_items_;
};

/// Once, before the first is read. False with a Python error set.
[[nodiscard]] bool prepare_entry_reader();

}  // namespace peercore::bindings
