#include "registry/registry_values.hpp"

#include <algorithm>
#include <cstring>

#include "base/datetime.hpp"

namespace peercore::bindings {
namespace {

using registry::Refusal;

struct Names {
  std::array<PyObject*, kEntryFields> fields{};
};
Names names_{};
RegistryTypes types_{};

bool is_ascii(std::string_view text) noexcept {
  constexpr std::uint64_t kHighBits = 0x8080808080808080U;
  std::uint64_t seen = 0;
  for (; text.size() >= sizeof seen; text.remove_prefix(sizeof seen)) {
    std::uint64_t word = 0;
    std::memcpy(&word, text.data(), sizeof word);
    seen |= word;
  }
  for (const char character : text) {
    seen |= static_cast<unsigned char>(character);
  }
  return (seen & kHighBits) == 0;
}

}  // namespace

PyObject* field_name(std::size_t field) noexcept { return names_.fields[field]; }
RegistryTypes& registry_types() noexcept { return types_; }

// ---- core to Python

PyObject* text_of(std::string_view utf8) {
  return is_ascii(utf8) ? ascii_text_of(utf8)
                        : PyUnicode_FromStringAndSize(utf8.data(), static_cast<Py_ssize_t>(utf8.size()));
}

PyObject* ascii_text_of(std::string_view ascii) {
  if (ascii.size() < 2) {  // these exist already
    return PyUnicode_FromStringAndSize(ascii.data(), static_cast<Py_ssize_t>(ascii.size()));
  }
  PyObject* text = PyUnicode_New(static_cast<Py_ssize_t>(ascii.size()), 0x7f);
  if (text != nullptr) {
    std::memcpy(PyUnicode_1BYTE_DATA(text), ascii.data(), ascii.size());
  }
  return text;
}

PyObject* iso_text_of(ZonedTime time) {
  char text[kLongestIso];
  return ascii_text_of({text, write_iso(time, text)});
}

PyObject* list_of(const crdt::TextList& texts) {
  Ref list = Ref::steal(PyList_New(static_cast<Py_ssize_t>(texts.size())));
  Py_ssize_t at = 0;
  for (const std::string_view text : texts) {
    PyObject* item = list ? text_of(text) : nullptr;
    if (item == nullptr) {
      return nullptr;
    }
    PyList_SET_ITEM(list.get(), at++, item);
  }
  return list.release();
}

PyObject* dict_of(const crdt::ClockView& clock) {
  Ref dict = Ref::steal(PyDict_New());
  for (const auto& item : clock) {
    const Ref node = Ref::steal(text_of(item.node));
    const Ref count = Ref::steal(PyLong_FromLongLong(item.count));
    if (!dict || !node || !count || PyDict_SetItem(dict.get(), node.get(), count.get()) < 0) {
      return nullptr;
    }
  }
  return dict.release();
}

PyObject* vector_clock_of(const crdt::ClockView& clock) {
  const Ref dict = Ref::steal(dict_of(clock));
  return dict ? PyObject_CallOneArg(types_.vector_clock, dict.get()) : nullptr;
}

PyObject* status_of(crdt::Status status) {
  return Py_NewRef(status == crdt::Status::active ? types_.active : types_.tombstone);
}

PyObject* hlc_tuple(const crdt::Hlc& stamp) {
  return Py_BuildValue("(LL)", static_cast<long long>(stamp.ms), static_cast<long long>(stamp.counter));
}

PyObject* value_of(const crdt::EntryView& view, std::size_t field) {
  switch (field) {
    case field_entity_id:
      return text_of(view.entity_id);
    case field_entity_name:
      return text_of(view.entity_name);
    case field_endpoint:
      return text_of(view.endpoint);
    case field_capabilities:
      return list_of(view.capabilities);
    case field_registered_at:
      return make_datetime(view.registered_at);
    case field_last_heartbeat:
      return make_datetime(view.last_heartbeat);
    case field_version:
      return PyLong_FromLongLong(view.version);
    case field_node_id:
      return text_of(view.node_id);
    case field_signature:
      return view.is_signed ? text_of(view.signature) : Py_NewRef(Py_None);
    case field_status:
      return status_of(view.status);
    case field_vector_clock:
      return vector_clock_of(view.clock);
    case field_hlc:
      return hlc_tuple(view.hlc);
    case field_signature_v2:
      return view.is_signed_v2 ? text_of(view.signature_v2) : Py_NewRef(Py_None);
    default:
      return view.has_public_key ? text_of(view.public_key) : Py_NewRef(Py_None);
  }
}

void raise_refused(Refusal refusal, PyObject* entity_id) {
  const bool type = refusal == Refusal::wrong_type || refusal == Refusal::not_a_mapping;
  PyErr_Format(type ? PyExc_TypeError : PyExc_ValueError, "entry %R is refused: %s", entity_id,
               registry::name_of(refusal));
}

void intern_field_names() {
  for (std::size_t i = 0; i < kEntryFields; ++i) {
    names_.fields[i] = PyUnicode_InternFromString(kFieldNames[i].data());
  }
}

}  // namespace peercore::bindings
