#pragma once

#include <array>
#include <cstddef>
#include <optional>
#include <string_view>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/crdt/entry.hpp"
#include "peercore/crypto/signed_entry.hpp"
#include "registry/registry_values.hpp"

namespace peercore::bindings {

/// What a signature covers, read from any object that has the attributes of a registry entry: v1.2's dataclass, ours, a
/// stand-in. Reading an attribute may run Python code; reading the fields off afterwards does not.
class EntryFields {
 public:
  /// False with a Python error set: whatever an attribute raised, TypeError for a value of another type, ValueError
  /// for one that has no text or number of 64 bits.
  [[nodiscard]] bool read(PyObject* entry, crypto::SignatureScheme scheme);

  /// The signature's and the public key's text. Empty: there is none. Errors as of `read`.
  [[nodiscard]] bool read_signature(PyObject* entry, crypto::SignatureScheme scheme);

  /// Valid while this object is and no Python code runs.
  [[nodiscard]] const crypto::SignedEntry& entry() const noexcept { return entry_; }
  [[nodiscard]] std::string_view signature() const noexcept { return signature_; }
  [[nodiscard]] std::string_view public_key() const noexcept { return entry_.public_key; }
  /// The key as a str (borrowed), for a look into a set. Null with a Python error set.
  [[nodiscard]] PyObject* public_key_object();

  /// Makes the interned names; call once. False with a Python error set.
  [[nodiscard]] static bool prepare();

 private:
  // Borrowed; null with a Python error set.
  [[nodiscard]] PyObject* keep(Ref value);
  [[nodiscard]] PyObject* attribute(PyObject* object, PyObject* name);
  [[nodiscard]] PyObject* field(PyObject* entry, EntryField field);
  [[nodiscard]] bool text(PyObject* entry, EntryField field, std::string_view& out);
  [[nodiscard]] bool optional_text(PyObject* entry, EntryField field, PyObject*& object, std::string_view& out);
  [[nodiscard]] bool read_core(crypto::SignatureScheme scheme);
  [[nodiscard]] bool read_time(PyObject* entry);
  [[nodiscard]] bool read_v2(PyObject* entry);
  [[nodiscard]] bool read_status(PyObject* entry);
  [[nodiscard]] bool read_hlc(PyObject* entry);
  [[nodiscard]] bool view_capabilities();
  [[nodiscard]] bool view_clock();

  // Everything read from the entry is held here: an attribute may be made for the one who asks.
  static constexpr std::size_t kMostHeld = 16;
  std::array<Ref, kMostHeld> held_;
  std::size_t held_count_ = 0;
  PyObject* capability_list_ = nullptr;
  PyObject* clock_dict_ = nullptr;
  PyObject* public_key_object_ = nullptr;
  std::optional<crdt::Entry> core_;  ///< a copy of an entry that the core has read: Python code may change that one

  crypto::SignedEntry entry_;
  std::string_view signature_;
  std::vector<std::string_view> capabilities_;
  std::vector<crypto::ClockCount> clock_;
  std::array<char, 40> time_{};
};

}  // namespace peercore::bindings
