#include "registry/registry_values.hpp"

#include "base/datetime.hpp"

namespace peercore::bindings {
namespace {

using registry::Refusal;

std::array<PyObject*, kEntryFields> field_names_{};
RegistryTypes types_{};

PyObject* iso_text_of(ZonedTime time) {
  std::string text;
  append_iso(time, text);
  return text_of(text);
}

PyObject* vector_clock_of(const crdt::ClockView& clock) {
  const Ref dict = Ref::steal(dict_of(clock));
  return dict ? PyObject_CallOneArg(types_.vector_clock, dict.get()) : nullptr;
}

// A field's value in the wire form, which differs from the attribute where that is no JSON type.
PyObject* wire_value_of(const crdt::EntryView& view, std::size_t field) {
  switch (field) {
    case field_registered_at:
      return iso_text_of(view.registered_at);
    case field_last_heartbeat:
      return iso_text_of(view.last_heartbeat);
    case field_status:
      return text_of(view.status == crdt::Status::active ? "active" : "tombstone");
    case field_vector_clock:
      return dict_of(view.clock);
    case field_hlc:
      return Py_BuildValue("[LL]", static_cast<long long>(view.hlc.ms), static_cast<long long>(view.hlc.counter));
    default:
      return value_of(view, field);
  }
}

}  // namespace

PyObject* field_name(std::size_t field) noexcept { return field_names_[field]; }
RegistryTypes& registry_types() noexcept { return types_; }

PyObject* text_of(std::string_view utf8) {
  return PyUnicode_FromStringAndSize(utf8.data(), static_cast<Py_ssize_t>(utf8.size()));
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
      return Py_NewRef(view.status == crdt::Status::active ? types_.active : types_.tombstone);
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

PyObject* wire_dict(const crdt::EntryView& view, PyObject* capabilities, bool with_key) {
  Ref dict = Ref::steal(PyDict_New());
  for (std::size_t field = 0; dict && field < (with_key ? kEntryFields : kV12Fields); ++field) {
    const Ref value = field == field_capabilities && capabilities != nullptr ? Ref::share(capabilities)
                                                                             : Ref::steal(wire_value_of(view, field));
    const bool omitted = field >= kV12Fields && value.get() == Py_None;
    if (!value || (!omitted && PyDict_SetItem(dict.get(), field_name(field), value.get()) < 0)) {
      return nullptr;
    }
  }
  return dict.release();
}

void raise_refused(Refusal refusal, PyObject* entity_id) {
  const bool type = refusal == Refusal::wrong_type || refusal == Refusal::not_a_mapping;
  Ref shown = Ref::steal(PyObject_Repr(entity_id));
  if (!shown && PyErr_ExceptionMatches(PyExc_RecursionError) != 0) {
    PyErr_Clear();
    shown = Ref::steal(text_of("(nested too deeply to show)"));
  }
  if (shown) {
    PyErr_Format(type ? PyExc_TypeError : PyExc_ValueError, "entry %U is refused: %s", shown.get(),
                 registry::name_of(refusal));
  }
}

void intern_field_names() {
  for (std::size_t i = 0; i < kEntryFields; ++i) {
    field_names_[i] = PyUnicode_InternFromString(kFieldNames[i].data());
  }
}

}  // namespace peercore::bindings
