#include "registry/entry_fields.hpp"

#include <datetime.h>

#include <algorithm>

#include "base/dict_items.hpp"
#include "peercore/base/prefetch.hpp"
#include "registry/registry_entry.hpp"

namespace peercore::bindings {
namespace {

using crypto::ClockCount;
using crypto::SignatureScheme;

// Interned names of what the values of fields have; kept for good.
struct Names {
  PyObject *clocks, *value, *isoformat;
};
Names names_{};

bool wrong_type(EntryField field, const char* wanted, PyObject* found) {
  PyErr_Format(PyExc_TypeError, "%U must be %s, not %.200s", field_name(field), wanted, Py_TYPE(found)->tp_name);
  return false;
}

bool to_view(EntryField field, PyObject* object, std::string_view& out) {
  if (view_of_text(object, out)) [[likely]] {
    return true;
  }
  return PyUnicode_Check(object) ? PyUnicode_AsUTF8(object) != nullptr  // says why there is none
                                 : wrong_type(field, "a str", object);
}

// Exactly int: the text of True is "True" in v1.2's payload.
bool to_number(EntryField field, PyObject* object, std::int64_t& out) {
  if (!PyLong_CheckExact(object)) {
    return wrong_type(field, "an int", object);
  }
  int overflow = 0;
  out = PyLong_AsLongLongAndOverflow(object, &overflow);
  if (overflow != 0) {
    PyErr_Format(PyExc_ValueError, "%U must fit into 64 bits", field_name(field));
  }
  return overflow == 0;
}

char* put_digits(char* at, int number, int digits) noexcept {
  for (int i = digits; i-- > 0; number /= 10) {
    at[i] = static_cast<char>('0' + number % 10);
  }
  return at + digits;
}

// What isoformat() gives for a time in UTC, for a tenth of its price.
std::size_t put_utc(char* out, PyObject* time) noexcept {
  char* at = put_digits(out, PyDateTime_GET_YEAR(time), 4);
  *at++ = '-';
  at = put_digits(at, PyDateTime_GET_MONTH(time), 2);
  *at++ = '-';
  at = put_digits(at, PyDateTime_GET_DAY(time), 2);
  *at++ = 'T';
  at = put_digits(at, PyDateTime_DATE_GET_HOUR(time), 2);
  *at++ = ':';
  at = put_digits(at, PyDateTime_DATE_GET_MINUTE(time), 2);
  *at++ = ':';
  at = put_digits(at, PyDateTime_DATE_GET_SECOND(time), 2);
  if (const int fraction = PyDateTime_DATE_GET_MICROSECOND(time); fraction != 0) {
    *at++ = '.';
    at = put_digits(at, fraction, 6);
  }
  constexpr std::string_view kUtc = "+00:00";
  at = std::copy(kUtc.begin(), kUtc.end(), at);
  return static_cast<std::size_t>(at - out);
}

// Starts loading what is signed: one after the other each value would be waited for. The capabilities are two
// steps further away than the rest, so they come first.
void expect_signed(PyObject* const* values, EntryField signature) noexcept {
  constexpr std::size_t kShortText = 64, kSignatureText = 144;
  constexpr Py_ssize_t kMostCapabilities = 8;
  PyObject* const capabilities = values[field_capabilities];
  prefetch(capabilities, sizeof(PyListObject));
  prefetch(values[signature], kSignatureText);
  for (const EntryField field :
       {field_public_key, field_entity_id, field_endpoint, field_node_id, field_registered_at}) {
    prefetch(values[field], kShortText);
  }
  if (signature == field_signature_v2) {
    for (const EntryField field : {field_entity_name, field_hlc, field_vector_clock}) {
      prefetch(values[field], kShortText);
    }
  }
  if (capabilities != nullptr && PyList_CheckExact(capabilities)) {
    for (Py_ssize_t i = 0; i < std::min(PyList_GET_SIZE(capabilities), kMostCapabilities); ++i) {
      prefetch(PyList_GET_ITEM(capabilities, i), kShortText);
    }
  }
}

}  // namespace

bool EntryFields::prepare() {
  PyDateTime_IMPORT;
  const std::pair<PyObject**, const char*> all[] = {
      {&names_.clocks, "clocks"}, {&names_.value, "value"}, {&names_.isoformat, "isoformat"}};
  bool made = PyDateTimeAPI != nullptr;
  for (const auto& [place, name] : all) {
    *place = PyUnicode_InternFromString(name);
    made = made && *place != nullptr;
  }
  return made;
}

PyObject* EntryFields::keep(Ref value) {
  Ref& place = held_[held_count_];
  place = std::move(value);
  held_count_ += place ? 1 : 0;
  return place.get();
}

PyObject* EntryFields::attribute(PyObject* object, PyObject* name) {
  return keep(Ref::steal(PyObject_GetAttr(object, name)));
}

// What an entry of ours that Python made would answer is taken without asking its descriptors one after the other.
PyObject* EntryFields::field(PyObject* entry, EntryField field) {
  const bool plain = Py_TYPE(entry) == registry_types().entry && as_entry(entry)->values != nullptr;
  PyObject* const value = plain ? as_entry(entry)->values[field] : nullptr;
  return value != nullptr ? keep(Ref::share(value)) : attribute(entry, field_name(field));
}

bool EntryFields::text(PyObject* entry, EntryField field, std::string_view& out) {
  PyObject* found = this->field(entry, field);
  return found != nullptr && to_view(field, found, out);
}

bool EntryFields::optional_text(PyObject* entry, EntryField field, PyObject*& object, std::string_view& out) {
  object = this->field(entry, field);
  if (object == nullptr) {
    if (PyErr_ExceptionMatches(PyExc_AttributeError) == 0) {
      return false;
    }
    PyErr_Clear();
    return true;
  }
  return object == Py_None || to_view(field, object, out);
}

bool EntryFields::read_signature(PyObject* entry, SignatureScheme scheme) {
  if (Py_TYPE(entry) == registry_types().entry && !has_parts(*as_entry(entry))) {
    if (const auto view = core_view(*as_entry(entry))) {
      const crdt::EntryView kept = core_.emplace(*view).view();
      signature_ = scheme == SignatureScheme::v2 ? kept.signature_v2 : kept.signature;
      entry_.public_key = kept.public_key;
      return true;
    }
  }
  const EntryField field = scheme == SignatureScheme::v2 ? field_signature_v2 : field_signature;
  if (Py_TYPE(entry) == registry_types().entry && as_entry(entry)->values != nullptr) {
    expect_signed(as_entry(entry)->values, field);
  }
  PyObject* signature = nullptr;
  return optional_text(entry, field, signature, signature_) &&
         optional_text(entry, field_public_key, public_key_object_, entry_.public_key);
}

PyObject* EntryFields::public_key_object() {
  return public_key_object_ != nullptr ? public_key_object_ : keep(Ref::steal(text_of(entry_.public_key)));
}

bool EntryFields::read_core(SignatureScheme scheme) {
  const crdt::EntryView view = core_->view();
  entry_.entity_id = view.entity_id;
  entry_.endpoint = view.endpoint;
  entry_.node_id = view.node_id;
  entry_.registered_at = {time_.data(), write_iso(view.registered_at, time_.data())};
  entry_.version = view.version;
  capabilities_.reserve(view.capabilities.size());
  for (const std::string_view capability : view.capabilities) {
    capabilities_.push_back(capability);
  }
  entry_.capabilities = capabilities_;
  if (scheme == SignatureScheme::v2) {
    entry_.entity_name = view.entity_name;
    entry_.status = view.status == crdt::Status::active ? "active" : "tombstone";
    for (const crdt::ClockView::Item item : view.clock) {
      clock_.push_back({item.node, item.count});
    }
    entry_.clock = clock_;
    entry_.hlc_ms = view.hlc.ms;
    entry_.hlc_counter = view.hlc.counter;
  }
  return true;
}

bool EntryFields::read_time(PyObject* entry) {
  PyObject* time = field(entry, field_registered_at);
  if (time == nullptr) {
    return false;
  }
  if (PyDateTime_CheckExact(time) && PyDateTime_DATE_GET_TZINFO(time) == PyDateTime_TimeZone_UTC) {
    entry_.registered_at = {time_.data(), put_utc(time_.data(), time)};
    return true;
  }
  if (!PyDateTime_Check(time)) {
    return wrong_type(field_registered_at, "a datetime", time);
  }
  Ref& text = held_[held_count_++];
  text = Ref::steal(PyObject_CallMethodNoArgs(time, names_.isoformat));
  return text && to_view(field_registered_at, text.get(), entry_.registered_at);
}

bool EntryFields::read(PyObject* entry, SignatureScheme scheme) {
  if (core_) {
    return read_core(scheme);
  }
  if (!text(entry, field_entity_id, entry_.entity_id) || !text(entry, field_endpoint, entry_.endpoint) ||
      !text(entry, field_node_id, entry_.node_id) || !read_time(entry)) {
    return false;
  }
  PyObject* version = field(entry, field_version);
  if (version == nullptr || !to_number(field_version, version, entry_.version)) {
    return false;
  }
  capability_list_ = field(entry, field_capabilities);
  if (capability_list_ == nullptr || (scheme == SignatureScheme::v2 && !read_v2(entry))) {
    return false;
  }
  // Last: from here on no Python code runs that could change the list or the dict.
  return view_capabilities() && (scheme != SignatureScheme::v2 || view_clock());
}

bool EntryFields::read_v2(PyObject* entry) {
  if (!text(entry, field_entity_name, entry_.entity_name) || !read_status(entry) || !read_hlc(entry)) {
    return false;
  }
  PyObject* clock = field(entry, field_vector_clock);
  clock_dict_ = clock != nullptr ? attribute(clock, names_.clocks) : nullptr;
  return clock_dict_ != nullptr;
}

bool EntryFields::read_status(PyObject* entry) {
  PyObject* status = field(entry, field_status);
  if (status != nullptr && !PyUnicode_CheckExact(status)) {
    status = attribute(status, names_.value);  // of the enum
  }
  return status != nullptr && to_view(field_status, status, entry_.status);
}

bool EntryFields::read_hlc(PyObject* entry) {
  PyObject* hlc = field(entry, field_hlc);
  if (hlc == nullptr) {
    return false;
  }
  if ((!PyTuple_Check(hlc) && !PyList_Check(hlc)) || PySequence_Fast_GET_SIZE(hlc) != 2) {
    return wrong_type(field_hlc, "a pair of ints", hlc);
  }
  return to_number(field_hlc, PySequence_Fast_GET_ITEM(hlc, 0), entry_.hlc_ms) &&
         to_number(field_hlc, PySequence_Fast_GET_ITEM(hlc, 1), entry_.hlc_counter);
}

bool EntryFields::view_capabilities() {
  if (!PyList_Check(capability_list_) && !PyTuple_Check(capability_list_)) {
    return wrong_type(field_capabilities, "a list", capability_list_);
  }
  const Py_ssize_t count = PySequence_Fast_GET_SIZE(capability_list_);
  capabilities_.resize(static_cast<std::size_t>(count));
  for (Py_ssize_t i = 0; i < count; ++i) {
    PyObject* item = PySequence_Fast_GET_ITEM(capability_list_, i);
    if (!to_view(field_capabilities, item, capabilities_[static_cast<std::size_t>(i)])) {
      return false;
    }
  }
  entry_.capabilities = capabilities_;
  return true;
}

bool EntryFields::view_clock() {
  if (!PyDict_Check(clock_dict_)) {
    return wrong_type(field_vector_clock, "a dict", clock_dict_);
  }
  PyObject *node = nullptr, *count = nullptr;
  for (Py_ssize_t position = 0; next_item(clock_dict_, position, node, count);) {
    ClockCount item;
    if (!to_view(field_vector_clock, node, item.node) || !to_number(field_vector_clock, count, item.count)) {
      return false;
    }
    if (item.count != 0) {
      clock_.push_back(item);
    }
  }
  std::sort(clock_.begin(), clock_.end(), [](const auto& a, const auto& b) { return a.node < b.node; });
  entry_.clock = clock_;
  return true;
}

}  // namespace peercore::bindings
