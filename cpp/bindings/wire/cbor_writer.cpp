// Encodes Python objects as CBOR, in at most two passes.
//
// The first pass uses borrowed references, which is fast, but safe only while no Python code can change or free the
// objects. So each step that might run Python code first calls `careful()`, from CborScalars. In the first pass that
// returns false and sets `needs_care`. `write` then starts again with a careful writer, which holds references.
//
// There are three styles: deterministic with sorted keys, the same with keys in their given order, and that of the
// cbor2 package. v1.2's binary protocol uses cbor2, and peercore's frames must have the same bytes.

#include "wire/cbor_writer.hpp"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <new>
#include <utility>
#include <vector>

#include "base/datetime.hpp"
#include "base/dict_items.hpp"
#include "peercore/wire/cbor/flaw.hpp"
#include "wire/cbor_order.hpp"
#include "wire/cbor_output.hpp"
#include "wire/cbor_scalars.hpp"

namespace peercore::bindings {
namespace {

constexpr wire::cbor::Limits kLimits;

struct Style {
  /// If set, selects cbor2's style. `convert(object)` is called for what the writer cannot encode itself. It raises, or
  /// returns `(tag, content)`: a CBOR tag number or None, and the value to write in the object's place.
  PyObject* convert = nullptr;
  /// cbor2's style never sorts, but leaves this true. So it writes an OrderedDict as the underlying dict, in the order
  /// of insertion, and ignores `move_to_end`, as cbor2's native encoder does.
  bool sorts_keys = true;
};

// Walks over a value and writes it. A method returns false if it needs the careful pass, if a Python error is set, or
// if it rejects the value. `refusal_` collects the reason and the path to that value, and its methods return false.
class Writer : public CborScalars {
 public:
  Writer(CborOutput& out, bool careful, Style style) : CborScalars(out, careful), style_(style) {}

  bool value(PyObject* value) {
    if (PyUnicode_CheckExact(value)) {
      return text(value);
    }
    if (PyLong_CheckExact(value)) {
      return integer(value);
    }
    if (PyDict_CheckExact(value)) {
      return nested(value, &Writer::dict);
    }
    if (PyFloat_CheckExact(value)) {
      return floating(value);
    }
    if (value == Py_None || value == Py_True || value == Py_False) {
      constant(value);
      return true;
    }
    if (PyList_CheckExact(value)) {
      return nested(value, &Writer::list);
    }
    return other(value);
  }

 private:
  // Writes the less common types, and subclasses of the built-in ones.
  bool other(PyObject* value) {
    if (PyTuple_Check(value)) {
      return nested(value, &Writer::tuple);
    }
    if (PyBytes_Check(value)) {
      return bytes({PyBytes_AS_STRING(value), static_cast<std::size_t>(PyBytes_GET_SIZE(value))});
    }
    if (PyUnicode_Check(value)) {
      return text(value);
    }
    if (PyLong_Check(value)) {
      return integer(value);
    }
    if (PyFloat_Check(value)) {
      return floating(value);
    }
    if (!style_.sorts_keys && PyODict_Check(value)) {
      return careful() && nested(value, &Writer::ordered_dict);
    }
    if (PyDict_Check(value)) {
      return nested(value, &Writer::dict);
    }
    if (PyList_Check(value)) {
      return nested(value, &Writer::list);
    }
    if (PyByteArray_Check(value) || (PyMemoryView_Check(value) && !like_cbor2())) {
      return buffer(value);
    }
    if (PyAnySet_Check(value)) {
      return careful() && nested(value, &Writer::set);
    }
    // A plain zone is None or `timezone.utc`. Asking any other for its offset may run Python code.
    if (is_datetime(value) && (has_plain_zone(value) || !like_cbor2())) {
      return (has_plain_zone(value) || careful()) && time(value);
    }
    return like_cbor2() ? careful() && converted(value) : refusal_.wrong_type(value);
  }

  [[nodiscard]] bool like_cbor2() const noexcept { return style_.convert != nullptr; }

  bool floating(PyObject* number) {
    if (!like_cbor2() || !std::isfinite(PyFloat_AS_DOUBLE(number))) {
      return real(number);
    }
    out_.put(wire::cbor::first_byte(Major::simple, wire::cbor::kEightBytesFollow));
    out_.written(put_number<8>(out_.room(8), std::bit_cast<std::uint64_t>(PyFloat_AS_DOUBLE(number))));
    return true;
  }

  bool converted(PyObject* object) {
    const Ref pair = Ref::steal(PyObject_CallOneArg(style_.convert, object));
    PyObject *tag = nullptr, *content = nullptr;
    if (!pair || PyArg_UnpackTuple(pair.get(), "convert", 2, 2, &tag, &content) == 0) {
      return false;
    }
    hold(content);
    if (tag != Py_None) {
      head(Major::tag, PyLong_AsUnsignedLongLong(tag));
    }
    // The decoder counts a tag as one level of nesting, so the depth limit must count it here too.
    return PyErr_Occurred() == nullptr && (tag == Py_None ? value(content) : nested(content, &Writer::value));
  }

  void hold(PyObject* object) {
    if (careful_) [[unlikely]] {
      held_.push_back(Ref::share(object));
    }
  }

  bool nested(PyObject* container, bool (Writer::*write)(PyObject*)) {
    if (depth_ == kLimits.depth) {
      return refusal_.too_deep(kLimits.depth);
    }
    ++depth_;
    const bool written = (this->*write)(container);
    --depth_;
    return written;
  }

  // Counts items against the limit for the whole value.
  bool claim(std::size_t items) {
    items_ += items;
    return items_ <= kLimits.items || refusal_.because("more than " + std::to_string(kLimits.items) + " items");
  }

  bool list(PyObject* list) {
    const Py_ssize_t count = PyList_GET_SIZE(list);
    if (!claim(static_cast<std::size_t>(count))) {
      return false;
    }
    head(Major::array, static_cast<std::size_t>(count));
    for (Py_ssize_t i = 0; i < count; ++i) {
      if (i >= PyList_GET_SIZE(list)) {
        return refusal_.because("the list was changed while it was written");
      }
      PyObject* const item = PyList_GET_ITEM(list, i);
      hold(item);
      if (!value(item)) {
        return refusal_.inside(list, i);
      }
    }
    return true;
  }

  bool tuple(PyObject* tuple) {
    const Py_ssize_t count = PyTuple_GET_SIZE(tuple);
    if (!claim(static_cast<std::size_t>(count))) {
      return false;
    }
    head(Major::array, static_cast<std::size_t>(count));
    for (Py_ssize_t i = 0; i < count; ++i) {
      if (!value(PyTuple_GET_ITEM(tuple, i))) {
        return refusal_.inside(tuple, i);
      }
    }
    return true;
  }

  bool dict(PyObject* dict) {
    const auto count = static_cast<std::size_t>(PyDict_GET_SIZE(dict));
    if (!claim(2 * count)) {
      return false;
    }
    head(Major::map, count);
    if (like_cbor2()) {
      return unsorted_dict(dict, count);
    }
    if (count <= kFewKeys) [[likely]] {
      // Uninitialised, because clearing them would cost more.
      std::array<CborEntry, kFewKeys> entries;
      std::array<const CborEntry*, kFewKeys> ordered;
      return entries_of(dict, entries.data(), ordered.data(), count);
    }
    std::vector<CborEntry> entries(count);
    std::vector<const CborEntry*> ordered(count);
    return entries_of(dict, entries.data(), ordered.data(), count);
  }

  // An OrderedDict keeps its order outside the underlying dict, so it is first copied to a dict in that order.
  bool ordered_dict(PyObject* ordered) {
    const Ref plain = Ref::steal(PyDict_New());
    if (!plain || PyDict_Merge(plain.get(), ordered, 1) != 0) {
      return false;
    }
    hold(plain.get());
    return dict(plain.get());
  }

  bool unsorted_dict(PyObject* dict, std::size_t count) {
    PyObject *key = nullptr, *item = nullptr;
    Py_ssize_t position = 0;
    for (; count > 0 && next_item(dict, position, key, item); --count) {
      hold(key);
      hold(item);
      if (!value(key)) {
        return refusal_.inside_key(dict);
      }
      if (!value(item)) {
        return refusal_.inside(dict, key);
      }
    }
    return count == 0 || refusal_.because("the dict was changed while it was written");
  }

  void put_key(const CborEntry& entry) {
    const std::string_view text = ascii_of(entry.key);
    if (text.size() < wire::cbor::kOneByteFollows) [[likely]] {
      out_.written(put_short_key(out_.room(kShortKeyRoom), entry.order, text));
    } else {
      ascii(text);
    }
  }

  bool entries_of(PyObject* dict, CborEntry* entry, const CborEntry** const ordered, std::size_t count) {
    PyObject *key = nullptr, *item = nullptr;
    Py_ssize_t position = 0;
    const CborEntry** end = ordered;
    while (next_item(dict, position, key, item)) {
      if (!PyUnicode_CheckExact(key) || !PyUnicode_IS_COMPACT_ASCII(key)) [[unlikely]] {
        return mixed_dict(dict, count);
      }
      hold(key);
      hold(item);
      *entry = {order_of(ascii_of(key)), key, item};
      *end++ = entry++;
    }
    if (style_.sorts_keys) [[likely]] {
      sort_entries(ordered, end);
    }
    for (const CborEntry** next = ordered; next != end; ++next) {
      put_key(**next);
      if (!value((*next)->value)) {
        return refusal_.inside(dict, (*next)->key);
      }
    }
    return true;
  }

  // Encodes a dict's key or a set's item, and moves the bytes from the output into a "piece", which can be sorted.
  bool take_piece(PyObject* key, PyObject* item, std::vector<CborPiece>& pieces) {
    const std::size_t start = out_.size();
    if (!value(key)) {
      return false;
    }
    pieces.push_back({out_.cut(start), key, item});
    return true;
  }

  // The slow path, for a dict whose keys are not all ASCII strings.
  bool mixed_dict(PyObject* dict, std::size_t count) {
    std::vector<CborPiece> pieces;
    pieces.reserve(count);
    PyObject *key = nullptr, *item = nullptr;
    Py_ssize_t position = 0;
    while (next_item(dict, position, key, item)) {
      hold(key);
      hold(item);
      if (!take_piece(key, item, pieces)) {
        return refusal_.inside_key(dict);
      }
    }
    if (pieces.size() != count) {
      return refusal_.because("the dict was changed while it was written");
    }
    const std::vector<CborPiece> as_given = style_.sorts_keys ? std::vector<CborPiece>() : pieces;
    if (!sort_pieces(pieces)) {
      return refusal_.because("two keys have the same encoding");
    }
    for (const CborPiece& piece : style_.sorts_keys ? std::as_const(pieces) : as_given) {
      out_.put(piece.bytes);
      if (!value(piece.value)) {
        return refusal_.inside(dict, piece.key);
      }
    }
    return true;
  }

  // Only when careful: an iterator is made, which may start a garbage collection.
  bool set(PyObject* set) {
    const auto count = static_cast<std::size_t>(PySet_GET_SIZE(set));
    const Ref items = Ref::steal(PySet_Type.tp_iter(set));
    if (!items || !claim(count)) {
      return false;
    }
    std::vector<CborPiece> pieces;
    pieces.reserve(count);
    while (const Ref item = Ref::steal(PyIter_Next(items.get()))) {
      if (!take_piece(item.get(), nullptr, pieces)) {
        return refusal_.inside_key(set);
      }
    }
    if (PyErr_Occurred() != nullptr) {
      return false;
    }
    if (!like_cbor2() && !sort_pieces(pieces)) {
      return refusal_.because("two items have the same encoding");
    }
    head(Major::tag, wire::cbor::kSet);
    head(Major::array, pieces.size());
    std::for_each(pieces.begin(), pieces.end(), [this](const CborPiece& piece) { out_.put(piece.bytes); });
    return true;
  }

  const Style style_;
  std::size_t depth_ = 0;
  std::size_t items_ = 0;
  std::vector<Ref> held_;
};

// Runs the passes. On failure, sets a Python error and restores `out` to its previous size.
bool write(CborOutput& out, PyObject* value, std::string_view name, Style style = {}) {
  const std::size_t start = out.size();
  for (const bool careful : {false, true}) {
    Writer writer(out, careful, style);
    if (writer.value(value)) {
      return true;
    }
    out.truncate(start);
    if (!writer.needs_care()) {
      writer.refusal().raise(name);
      break;
    }
  }
  return false;
}

// The output buffer ("room"), which is kept between calls to save allocations. The GIL protects the static members.
// While a careful pass runs Python code, a nested call or another thread finds `taken_` set, and gets its own buffer.
class KeptRoom {
 public:
  KeptRoom() noexcept : text_(taken_ ? own_ : kept_), outermost_(!taken_) { taken_ = true; }
  KeptRoom(const KeptRoom&) = delete;
  KeptRoom& operator=(const KeptRoom&) = delete;
  ~KeptRoom() {
    if (outermost_) {
      taken_ = false;
      if (kept_.size() > kMaxKeptBytes) {
        kept_.clear();
        kept_.shrink_to_fit();
      }
    }
  }

  [[nodiscard]] std::string& text() noexcept { return text_; }

 private:
  static constexpr std::size_t kMaxKeptBytes = std::size_t{1} << 20U;
  static std::string kept_;
  static bool taken_;

  std::string own_;
  std::string& text_;
  const bool outermost_;
};
std::string KeptRoom::kept_;
bool KeptRoom::taken_ = false;

PyObject* new_bytes(PyObject* value, std::string_view name, Style style) {
  try {
    KeptRoom room;
    CborOutput output(room.text(), 0);
    return write(output, value, name, style)
               ? PyBytes_FromStringAndSize(room.text().data(), static_cast<Py_ssize_t>(output.size()))
               : nullptr;
  } catch (const std::bad_alloc&) {
    return PyErr_NoMemory();
  }
}

}  // namespace

std::size_t write_cbor(std::string& room, PyObject* value, std::string_view name) {
  try {
    CborOutput output(room, 0);
    return write(output, value, name) ? output.size() : 0;
  } catch (const std::bad_alloc&) {
    PyErr_NoMemory();
    return 0;
  }
}

PyObject* cbor_bytes(PyObject* value, std::string_view name) { return new_bytes(value, name, {}); }

PyObject* cbor_bytes_in_order(PyObject* value) { return new_bytes(value, "value", {.sorts_keys = false}); }

PyObject* cbor2_bytes(PyObject* value, PyObject* convert) { return new_bytes(value, "frame", {.convert = convert}); }

}  // namespace peercore::bindings
