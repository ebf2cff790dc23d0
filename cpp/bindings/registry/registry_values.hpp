#pragma once

#include <array>
#include <string_view>

#include "base/python_api.hpp"
#include "peercore/base/key_table.hpp"
#include "peercore/crdt/entry.hpp"
#include "peercore/registry/limits.hpp"

namespace peercore::bindings {

/// The fields of an entry in v1.2's order, then the two that only signed entries have.
enum EntryField : std::uint8_t {
  field_entity_id,
  field_entity_name,
  field_endpoint,
  field_capabilities,
  field_registered_at,
  field_last_heartbeat,
  field_version,
  field_node_id,
  field_signature,
  field_status,
  field_vector_clock,
  field_hlc,
  field_public_key,
  field_signature_v2,
};
inline constexpr std::size_t kEntryFields = 14;
inline constexpr std::size_t kV12Fields = 12;
inline constexpr std::size_t kRequiredFields = 6;
inline constexpr std::array<std::string_view, kEntryFields> kFieldNames = {
    "entity_id", "entity_name", "endpoint", "capabilities", "registered_at", "last_heartbeat", "version",
    "node_id",   "signature",   "status",   "vector_clock", "hlc",           "public_key",     "signature_v2"};

/// Interned names of the fields, which are also the keys of the wire form.
[[nodiscard]] PyObject* field_name(std::size_t field) noexcept;
void intern_field_names();

/// Python classes that entries are made of; set once, when their module is imported.
struct RegistryTypes {
  PyTypeObject* entry = nullptr;
  PyObject* vector_clock = nullptr;
  PyObject* active = nullptr;
  PyObject* tombstone = nullptr;
};
[[nodiscard]] RegistryTypes& registry_types() noexcept;

/// The UTF-8 bytes of a str and its hash, as long as the str lives. False for anything else and for lone surrogates,
/// with no Python error set.
[[nodiscard]] bool key_of_text(PyObject* text, KeyView& out);
[[nodiscard]] bool view_of_wide_text(PyObject* text, std::string_view& out);
[[nodiscard]] [[gnu::always_inline]] inline bool view_of_text(PyObject* text, std::string_view& out) {
  if (PyUnicode_Check(text) && PyUnicode_IS_COMPACT_ASCII(text)) [[likely]] {
    out = ascii_of(text);
    return true;
  }
  return view_of_wide_text(text, out);
}

// New references, or null with a Python error set.
[[nodiscard]] PyObject* text_of(std::string_view utf8);
[[nodiscard]] PyObject* list_of(const crdt::TextList& texts);
[[nodiscard]] PyObject* dict_of(const crdt::ClockView& clock);
[[nodiscard]] PyObject* hlc_tuple(const crdt::Hlc& stamp);

/// A new value of one field, as the attribute of an entry has it.
[[nodiscard]] PyObject* value_of(const crdt::EntryView& view, std::size_t field);
/// The dict of `to_dict`. `capabilities`: the list to put in, or null for a new one. `with_key` adds `public_key` and
/// `signature_v2` if the entry has them. May run Python code, so the view's bytes must not be the registry's.
[[nodiscard]] PyObject* wire_dict(const crdt::EntryView& view, PyObject* capabilities, bool with_key);
/// Sets the TypeError or ValueError for an invalid entry that the caller passed in.
void raise_refused(registry::Refusal refusal, PyObject* entity_id);

}  // namespace peercore::bindings
