#pragma once

#include <cstdint>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/crdt/entry.hpp"

namespace peercore::bindings {

/// The wire form (contract section 2, `to_dict`), a new reference. `capabilities`: the list to put in, or null for a
/// new one. The keys `public_key` and `signature_v2` are there when the entry has them and `with_key` is set. May run
/// Python code, so the view must be of bytes that nothing else changes.
[[nodiscard]] PyObject* wire_dict(const crdt::EntryView& view, PyObject* capabilities, bool with_key);

/// Wire forms that were made lately, so that an entry that is asked again without having changed is not converted
/// again: what is served to others over and over is a copy of one dict. At most `kMost` are kept, about 1.2 KB each.
/// What is given out is never what is kept, and what is kept holds texts and numbers only. Thread safety: the GIL.
class WireCache {
 public:
  static constexpr std::size_t kMost = 1024;

  /// The form of the entry that is at `slot` now, with `capabilities` in it. `revision` names its content.
  [[nodiscard]] PyObject* form(std::uint32_t slot, std::uint64_t revision, const crdt::Entry& entry,
                               PyObject* capabilities);
  void clear() noexcept { std::vector<Item>().swap(items_); }

 private:
  struct Item {
    std::uint32_t slot = 0;
    std::uint64_t revision = 0;  ///< 0: nothing is kept here
    Ref dict;                    ///< the form; None where a list or a dict has to be its own in every copy
    Ref clock;
    Ref stamp;
  };

  [[nodiscard]] static PyObject* copy_of(const Item& item, PyObject* capabilities);

  std::vector<Item> items_;  ///< by the low bits of the slot
};

}  // namespace peercore::bindings
