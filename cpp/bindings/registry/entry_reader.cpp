#include "registry/entry_reader.hpp"

#include <datetime.h>

#include <algorithm>
#include <chrono>

namespace peercore::bindings {
namespace {

using registry::Refusal;

struct Names {
  PyObject* clocks = nullptr;
  PyObject* value = nullptr;
  PyObject* utcoffset = nullptr;
};
Names names_{};

// Which field a key names, tried first with the one that is expected; kEntryFields for none.
std::size_t field_of(PyObject* key, std::size_t expected) noexcept {
  if (!PyUnicode_Check(key) || !PyUnicode_IS_COMPACT_ASCII(key)) {
    return kEntryFields;
  }
  const std::string_view text = ascii_of(key);
  if (expected < kEntryFields && text == kFieldNames[expected]) [[likely]] {
    return expected;
  }
  const auto found = std::find(kFieldNames.begin(), kFieldNames.end(), text);
  return static_cast<std::size_t>(found - kFieldNames.begin());
}

// Where to write `more` bytes after the first `used`. The buffer only grows: it is reused for each entry.
char* room_in(std::string& buffer, std::size_t used, std::size_t more) {
  if (used + more > buffer.size()) [[unlikely]] {
    buffer.resize(2 * (used + more));
  }
  return buffer.data() + used;
}

// An exception that a value raises only makes that value invalid.
Refusal refused(Refusal refusal) noexcept {
  PyErr_Clear();
  return refusal;
}

// An int from 0 to 2^63 - 1, but no bool.
Refusal number_of(PyObject* value, std::int64_t& out) {
  if (!PyLong_Check(value) || PyBool_Check(value)) {
    return Refusal::wrong_type;
  }
  return integer_of(value, out) && out >= 0 ? Refusal::none : Refusal::out_of_range;
}

Refusal offset_of(PyObject* time, std::int32_t& out) {
  const Ref delta = Ref::steal(PyObject_CallMethodNoArgs(time, names_.utcoffset));
  if (!delta || !PyDelta_Check(delta.get())) {
    return refused(Refusal::invalid_time);
  }
  out = PyDateTime_DELTA_GET_DAYS(delta.get()) * 86'400 + PyDateTime_DELTA_GET_SECONDS(delta.get());
  return Refusal::none;
}

Refusal moment_of(PyObject* time, NaiveTime naive, ZonedTime& out) {
  out.offset_s = 0;
  PyObject* zone = PyDateTime_DATE_GET_TZINFO(time);
  if (zone == Py_None) {
    if (naive == NaiveTime::refused) {
      return Refusal::naive_time;
    }
  } else if (zone != PyDateTime_TimeZone_UTC) {
    if (const Refusal refusal = offset_of(time, out.offset_s); refusal != Refusal::none) {
      return refusal;
    }
  }
  using namespace std::chrono;
  const sys_days midnight = year(PyDateTime_GET_YEAR(time)) / PyDateTime_GET_MONTH(time) / PyDateTime_GET_DAY(time);
  const microseconds clock = hours(PyDateTime_DATE_GET_HOUR(time)) + minutes(PyDateTime_DATE_GET_MINUTE(time)) +
                             seconds(PyDateTime_DATE_GET_SECOND(time) - out.offset_s) +
                             microseconds(PyDateTime_DATE_GET_MICROSECOND(time));
  out.us = (midnight.time_since_epoch() + clock).count();
  return out.us < kEarliestUs || out.us > kLatestUs ? Refusal::invalid_time : Refusal::none;
}

// datetime.fromisoformat knows more forms than the core does; they are rare.
Refusal exotic_time(PyObject* text, NaiveTime naive, ZonedTime& out) {
  const Ref time = Ref::steal(
      PyObject_CallMethod(reinterpret_cast<PyObject*>(PyDateTimeAPI->DateTimeType), "fromisoformat", "O", text));
  return time ? moment_of(time.get(), naive, out) : refused(Refusal::invalid_time);
}

bool has_no_offset(std::string_view text) noexcept {
  const std::size_t time = text.find_first_of("T ");
  return time != std::string_view::npos && text.find_first_of("Z+-", time) == std::string_view::npos;
}

}  // namespace

bool view_of_wide_text(PyObject* text, std::string_view& out) {
  if (!PyUnicode_Check(text)) {
    return false;
  }
  Py_ssize_t size = 0;
  const char* bytes = PyUnicode_AsUTF8AndSize(text, &size);
  if (bytes == nullptr) {
    PyErr_Clear();  // a lone surrogate, or no memory
    return false;
  }
  out = {bytes, static_cast<std::size_t>(size)};
  return true;
}

bool key_of_text(PyObject* text, KeyView& out) {
  out.tag = 0;
  if (!view_of_text(text, out.text)) {
    return false;
  }
  const Py_hash_t hash = cached_str_hash(text);
  out.hash = static_cast<std::uint64_t>(hash != -1 ? hash : PyUnicode_Type.tp_hash(text));
  return true;
}

void EntryReader::hold() noexcept {
  if (!std::exchange(held_, true)) {
    for (PyObject* value : values_) {
      Py_XINCREF(value);
    }
  }
}

// The values mean nothing afterwards.
void EntryReader::release() noexcept {
  clock_dict_ = Ref();
  if (std::exchange(held_, false)) {
    const auto held = values_;
    for (PyObject* value : held) {
      Py_XDECREF(value);
    }
  }
}

Refusal EntryReader::read_wire(PyObject* mapping) {
  release();
  if (!PyDict_Check(mapping)) {
    return Refusal::not_a_mapping;
  }
  // The keys usually come in the order of `to_dict`, and json.loads shares their strs among the dicts of a message.
  values_ = {};
  PyObject* key = nullptr;
  PyObject* value = nullptr;
  std::size_t expected = 0;
  for (Py_ssize_t at = 0; PyDict_Next(mapping, &at, &key, &value) != 0;) {
    const bool same_key = expected < kEntryFields && key == keys_[expected].get();
    const std::size_t field = same_key ? expected : field_of(key, expected);
    if (field < kEntryFields) {
      values_[field] = value;
      expected = field + 1;
      if (!same_key && PyUnicode_CheckExact(key)) {  // releasing a plain str runs no Python code
        keys_[field] = Ref::share(key);
      }
    }
  }
  return read_all();
}

Refusal EntryReader::read_values(PyObject* const* values) {
  release();
  std::copy(values, values + kEntryFields, values_.begin());
  return read_all();
}

Refusal EntryReader::read_object(PyObject* object) {
  release();
  held_ = true;
  for (std::size_t i = 0; i < kEntryFields; ++i) {
    values_[i] = PyObject_GetAttr(object, field_name(i));
    PyErr_Clear();
  }
  return read_all();
}

// Steps that may run Python code come first and hold the values; views of texts are taken after them.
Refusal EntryReader::read_all() {
  view_.node_id = {};
  view_.signature = {};
  view_.public_key = {};
  view_.signature_v2 = {};
  view_.clock = {};
  view_.version = 1;
  view_.hlc = {};
  view_.status = crdt::Status::active;
  view_.is_signed = view_.has_public_key = view_.is_signed_v2 = false;
  for (std::size_t i = 0; i < kRequiredFields; ++i) {
    if (values_[i] == nullptr) {
      return Refusal::missing_field;
    }
  }
  Refusal refusal = read_time(field_registered_at, view_.registered_at);
  if (refusal == Refusal::none) {
    refusal = read_time(field_last_heartbeat, view_.last_heartbeat);
  }
  if (refusal == Refusal::none) {
    refusal = read_status();
  }
  if (refusal == Refusal::none) {
    refusal = unwrap_clock();
  }
  if (refusal == Refusal::none) {
    refusal = read_numbers();
  }
  if (refusal == Refusal::none) {
    refusal = read_capabilities(values_[field_capabilities]);
  }
  if (refusal == Refusal::none && values_[field_vector_clock] != nullptr) {
    refusal = read_clock(clock_dict());
  }
  if (refusal == Refusal::none) {
    refusal = read_texts();
  }
  if (refusal == Refusal::none && !key_of_text(values_[field_entity_id], id_)) {
    refusal = Refusal::not_text;
  }
  return refusal;
}

Refusal EntryReader::read_parts(PyObject* capabilities, PyObject* clock, const crdt::EntryView& base) {
  release();
  values_ = {};
  values_[field_capabilities] = capabilities;
  values_[field_vector_clock] = clock;
  Refusal refusal = unwrap_clock();
  view_ = base;
  if (refusal == Refusal::none && capabilities != nullptr) {
    refusal = read_capabilities(capabilities);
  }
  return refusal == Refusal::none && clock != nullptr ? read_clock(clock_dict()) : refusal;
}

Refusal EntryReader::read_change(std::size_t field, PyObject* value, const crdt::EntryView& base) {
  release();
  values_ = {};
  values_[field] = value;
  hold();
  view_ = base;
  switch (field) {
    case field_registered_at:
      return read_time(field, view_.registered_at);
    case field_last_heartbeat:
      return read_time(field, view_.last_heartbeat);
    case field_status:
      view_.status = crdt::Status::active;
      return read_status();
    case field_capabilities:
      return read_capabilities(value);
    case field_vector_clock: {
      const Refusal refusal = unwrap_clock();
      return refusal == Refusal::none ? read_clock(clock_dict()) : refusal;
    }
    case field_version:
    case field_hlc:
      return read_numbers();
    default:
      return read_texts();
  }
}

// From a VectorClock to its dict.
Refusal EntryReader::unwrap_clock() {
  PyObject* clock = values_[field_vector_clock];
  if (clock == nullptr || PyDict_Check(clock)) {
    return Refusal::none;
  }
  if (Py_TYPE(clock) != reinterpret_cast<PyTypeObject*>(registry_types().vector_clock)) {
    hold();  // whose attributes may run Python code
  }
  clock_dict_ = Ref::steal(PyObject_GetAttr(clock, names_.clocks));
  PyErr_Clear();
  return clock_dict_ && PyDict_Check(clock_dict_.get()) ? Refusal::none : Refusal::wrong_type;
}

Refusal EntryReader::read_time(std::size_t field, ZonedTime& out) {
  PyObject* value = values_[field];
  if (!PyUnicode_Check(value)) {
    return read_datetime(value, out);
  }
  std::string_view text;
  if (!view_of_text(value, text)) {
    return Refusal::not_text;
  }
  if (const auto parsed = parse_iso(text, naive_, dates_[field == field_last_heartbeat ? 1 : 0])) {
    out.us = parsed->us;  // one by one: a copy of both would wait until they are in the cache
    out.offset_s = parsed->offset_s;
    return Refusal::none;
  }
  if (naive_ == NaiveTime::refused && has_no_offset(text)) {
    return Refusal::naive_time;
  }
  hold();
  return text.size() > 64 ? Refusal::invalid_time : exotic_time(value, naive_, out);
}

Refusal EntryReader::read_datetime(PyObject* value, ZonedTime& out) {
  if (!PyDateTime_Check(value)) {
    return Refusal::wrong_type;
  }
  if (PyDateTime_DATE_GET_TZINFO(value) != PyDateTime_TimeZone_UTC) {
    hold();
  }
  return moment_of(value, naive_, out);
}

Refusal EntryReader::read_status() {
  PyObject* value = values_[field_status];
  if (value == nullptr || value == registry_types().active) {
    return Refusal::none;
  }
  if (value == registry_types().tombstone) {
    view_.status = crdt::Status::tombstone;
    return Refusal::none;
  }
  Ref member;
  if (!PyUnicode_Check(value)) {
    hold();
    member =
        Ref::steal(PyObject_GetAttr(value, names_.value));  // a member of another EntryStatus class, such as v1.2's
    PyErr_Clear();
    value = member.get();
  }
  std::string_view text;
  if (value == nullptr || !view_of_text(value, text)) {
    return Refusal::wrong_type;
  }
  if (text == "active") {
    return Refusal::none;
  }
  view_.status = crdt::Status::tombstone;
  return text == "tombstone" ? Refusal::none : Refusal::invalid_status;
}

Refusal EntryReader::read_numbers() {
  if (values_[field_version] != nullptr) {
    if (const Refusal refusal = number_of(values_[field_version], view_.version); refusal != Refusal::none) {
      return refusal;
    }
  }
  PyObject* stamp = values_[field_hlc];
  if (stamp == nullptr) {
    return Refusal::none;
  }
  if ((!PyList_Check(stamp) && !PyTuple_Check(stamp)) || PySequence_Fast_GET_SIZE(stamp) != 2) {
    return Refusal::wrong_type;
  }
  PyObject** items = PySequence_Fast_ITEMS(stamp);
  const Refusal refusal = number_of(items[0], view_.hlc.ms);
  return refusal == Refusal::none ? number_of(items[1], view_.hlc.counter) : refusal;
}

Refusal EntryReader::read_capabilities(PyObject* list) {
  if (!PyList_Check(list) && !PyTuple_Check(list)) {
    return Refusal::wrong_type;
  }
  std::size_t used = 0;
  const Py_ssize_t size = PySequence_Fast_GET_SIZE(list);
  if (size > UINT16_MAX) {
    return Refusal::too_many_items;
  }
  for (Py_ssize_t i = 0; i < size; ++i) {
    std::string_view text;
    PyObject* item = PySequence_Fast_GET_ITEM(list, i);
    if (!view_of_text(item, text)) {
      return PyUnicode_Check(item) ? Refusal::not_text : Refusal::wrong_type;
    }
    const std::size_t bytes = crdt::TextList::size_of(text);
    crdt::TextList::write(room_in(capabilities_, used, bytes), text);
    used += bytes;
  }
  view_.capabilities = {{capabilities_.data(), used}, static_cast<std::uint32_t>(size)};
  return Refusal::none;
}

Refusal EntryReader::read_clock(PyObject* dict) {
  clock_items_.clear();
  if (PyDict_GET_SIZE(dict) > UINT16_MAX) {
    return Refusal::too_many_items;
  }
  PyObject* node = nullptr;
  PyObject* count = nullptr;
  for (Py_ssize_t at = 0; PyDict_Next(dict, &at, &node, &count) != 0;) {
    crdt::ClockView::Item& item = clock_items_.emplace_back();
    if (const Refusal refusal = number_of(count, item.count); refusal != Refusal::none) {
      return refusal;
    }
    if (!view_of_text(node, item.node)) {
      return PyUnicode_Check(node) ? Refusal::not_text : Refusal::wrong_type;
    }
    if (item.count == 0) {
      clock_items_.pop_back();
    }
  }
  if (clock_items_.size() > 1) {
    std::sort(clock_items_.begin(), clock_items_.end(), [](const auto& a, const auto& b) { return a.node < b.node; });
  }
  std::size_t used = 0;
  for (const auto& item : clock_items_) {
    const std::size_t bytes = crdt::ClockView::size_of(item);
    crdt::ClockView::write(room_in(clock_, used, bytes), item);
    used += bytes;
  }
  view_.clock = {{clock_.data(), used}, static_cast<std::uint32_t>(clock_items_.size())};
  return Refusal::none;
}

Refusal EntryReader::read_text(std::size_t field, std::string_view& out) {
  PyObject* value = values_[field];
  if (value == nullptr || view_of_text(value, out)) {
    return Refusal::none;
  }
  return PyUnicode_Check(value) ? Refusal::not_text : Refusal::wrong_type;
}

Refusal EntryReader::read_optional(std::size_t field, bool& is_there, std::string_view& out) {
  if (values_[field] == nullptr) {
    return Refusal::none;  // as it was
  }
  is_there = values_[field] != Py_None;
  out = {};
  return is_there ? read_text(field, out) : Refusal::none;
}

Refusal EntryReader::read_texts() {
  const std::pair<EntryField, std::string_view*> texts[] = {{field_entity_id, &view_.entity_id},
                                                            {field_entity_name, &view_.entity_name},
                                                            {field_endpoint, &view_.endpoint},
                                                            {field_node_id, &view_.node_id}};
  for (const auto& [field, out] : texts) {
    if (const Refusal refusal = read_text(field, *out); refusal != Refusal::none) {
      return refusal;
    }
  }
  Refusal refusal = read_optional(field_signature, view_.is_signed, view_.signature);
  if (refusal == Refusal::none) {
    refusal = read_optional(field_public_key, view_.has_public_key, view_.public_key);
  }
  return refusal != Refusal::none ? refusal : read_optional(field_signature_v2, view_.is_signed_v2, view_.signature_v2);
}

bool prepare_entry_reader() {
  PyDateTime_IMPORT;
  names_ = {PyUnicode_InternFromString("clocks"), PyUnicode_InternFromString("value"),
            PyUnicode_InternFromString("utcoffset")};
  return PyDateTimeAPI != nullptr;
}

}  // namespace peercore::bindings
