#pragma once

#include <array>
#include <string>
#include <vector>

#include "peercore/registry/limits.hpp"
#include "registry/registry_values.hpp"

namespace peercore::bindings {

/// Reads an entry from Python values, in the form of the wire (ISO text, status text, dict, list) or of an object
/// (datetime, EntryStatus, VectorClock, tuple). The view is of the values' own bytes: valid until Python code runs, or
/// after `hold`, until the reader reads again.
/// Invalid values give a Refusal, never a Python error: the values are remote input.
class EntryReader {
 public:
  explicit EntryReader(NaiveTime naive) : naive_(naive) {}
  EntryReader(const EntryReader&) = delete;
  EntryReader& operator=(const EntryReader&) = delete;
  ~EntryReader() { release(); }

  /// A mapping as gossip carries it. Unknown keys are ignored.
  [[nodiscard]] registry::Refusal read_wire(PyObject* mapping);
  /// One value for each field; null where it is absent.
  [[nodiscard]] registry::Refusal read_values(PyObject* const* values);
  /// The list of capabilities and the vector clock alone; what is null is as in `base`.
  [[nodiscard]] registry::Refusal read_parts(PyObject* capabilities, PyObject* clock, const crdt::EntryView& base);
  /// `base` with another value of one field.
  [[nodiscard]] registry::Refusal read_change(std::size_t field, PyObject* value, const crdt::EntryView& base);
  /// The attributes of any object that has an entry's.
  [[nodiscard]] registry::Refusal read_object(PyObject* object);

  /// Keeps the values alive whatever Python code does.
  void hold() noexcept;

  [[nodiscard]] const crdt::EntryView& view() const noexcept { return view_; }
  /// Whether the vector clock in the view has all that Python's has: counts of zero are left out.
  [[nodiscard]] bool keeps_clock() const noexcept {
    return clock_dict() == nullptr || PyDict_GET_SIZE(clock_dict()) == static_cast<Py_ssize_t>(view_.clock.size());
  }
  /// The entity id with its str's hash.
  [[nodiscard]] const KeyView& id() const noexcept { return id_; }

 private:
  void release() noexcept;
  [[nodiscard]] registry::Refusal read_all();
  [[nodiscard]] PyObject* clock_dict() const noexcept {
    return clock_dict_ ? clock_dict_.get() : values_[field_vector_clock];
  }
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
  std::array<RecentDate, 2> dates_;               ///< of registrations, and of heartbeats: their dates differ
  std::array<PyObject*, kEntryFields> values_{};  ///< borrowed, or owned while `held_`
  std::array<Ref, kEntryFields> keys_;            ///< of the mapping that was read last
  bool held_ = false;
  Ref clock_dict_;  ///< of the vector clock that was read
  crdt::EntryView view_;
  KeyView id_;
  std::string capabilities_;
  std::string clock_;
  std::vector<crdt::ClockView::Item> clock_items_;
};

/// Once, before the first is read. False with a Python error set.
[[nodiscard]] bool prepare_entry_reader();

}  // namespace peercore::bindings
