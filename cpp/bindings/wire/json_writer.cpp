#include "wire/json_writer.hpp"

#include <algorithm>
#include <array>
#include <charconv>
#include <cmath>
#include <cstdint>
#include <cstring>
#include <new>
#include <span>
#include <string_view>
#include <utility>

#include "base/dict_items.hpp"
#include "peercore/base/large_memory.hpp"
#include "peercore/base/short_text.hpp"
#include "peercore/wire/json/real.hpp"
#include "wire/json_plain.hpp"

namespace peercore::bindings {
namespace {

// Far below the depth at which Python's encoder gives up, and where circular structures end up.
constexpr int kMaxDepth = 100;
// Of "-9223372036854775808".
constexpr std::size_t kMaxIntegerBytes = 20;
// Texts that are copied before it is known whether they need an escape.
constexpr std::size_t kShort = 64;
// Keys that are copied: with quotes, colon and space.
constexpr std::size_t kMaxKeyBytes = 32;
// A short key, a short text, their quotes and two separators, which need no capacity check.
constexpr std::size_t kItem = 160;
static_assert(wire::json::kRealRoom <= kShort, "a number needs no more room than a short text");
// Most bodies fit at once.
constexpr std::size_t kMinGrowth = 512;

// A str of ASCII characters that is being made, used like a std::string, so that its text need not be copied.
class AsciiText {
 public:
  [[nodiscard]] char* data() const noexcept {
    return text_ ? reinterpret_cast<char*>(PyUnicode_1BYTE_DATA(text_.get())) : nullptr;
  }
  [[nodiscard]] std::size_t size() const noexcept {
    return text_ ? static_cast<std::size_t>(PyUnicode_GET_LENGTH(text_.get())) : 0;
  }
  void resize(std::size_t size) {
    const auto length = static_cast<Py_ssize_t>(size);
    PyObject* text = text_.release();
    const bool made =
        text == nullptr ? (text = PyUnicode_New(length, 0x7f)) != nullptr : PyUnicode_Resize(&text, length) == 0;
    text_ = Ref::steal(text);
    if (!made) {
      PyErr_Clear();
      throw std::bad_alloc();
    }
  }
  [[nodiscard]] Ref take() noexcept { return std::move(text_); }

 private:
  Ref text_;
};

using peercore::resize_for_overwrite;
void resize_for_overwrite(AsciiText& text, std::size_t size) { text.resize(size); }

// The output buffer. Callers reserve space once for each item or closing bracket, not for each character.
template <class Bytes>
class Output {
 public:
  Output(Bytes& bytes, std::size_t start) : bytes_(bytes) { continue_at(start); }

  /// Makes room for so many bytes and an item after them.
  [[gnu::always_inline]] void ask(std::size_t bytes) {
    if (static_cast<std::size_t>(end_ - at_) < bytes + kItem) [[unlikely]] {
      grow(bytes + kItem);
    }
  }
  [[nodiscard]] char* at() const noexcept { return at_; }
  /// The bytes that can be written before the room for an item.
  [[nodiscard]] std::size_t room() const noexcept { return static_cast<std::size_t>(end_ - at_) - kItem; }
  [[nodiscard]] const char* written_at(std::size_t place) const noexcept { return bytes_.data() + place; }
  /// All before `end` is written.
  void written(char* end) noexcept { at_ = end; }
  void put(char c) noexcept { *at_++ = c; }
  void put(std::string_view text) noexcept { at_ = copy_text(at_, text); }
  [[nodiscard]] std::size_t size() const noexcept { return static_cast<std::size_t>(at_ - bytes_.data()); }

 private:
  [[gnu::noinline]] void grow(std::size_t more) {
    const std::size_t used = size();
    const std::size_t needed = used + more;
    resize_for_overwrite(bytes_, std::max(kMinGrowth, needed + needed / 2));
    continue_at(used);
  }
  void continue_at(std::size_t used) noexcept {
    at_ = bytes_.data() + used;
    end_ = bytes_.data() + bytes_.size();
  }

  Bytes& bytes_;
  char* at_ = nullptr;
  char* end_ = nullptr;
};

template <class Bytes>
class Writer {
 public:
  Writer(bool compact, JsonEncoding encoding, Bytes& out, std::size_t start)
      : gap_(compact ? 1 : 2), encoding_(encoding), out_(out, start) {}

  bool write(PyObject* value) {
    out_.ask(0);
    return this->value(value, 0);
  }
  [[nodiscard]] std::size_t end() const noexcept { return out_.size(); }

 private:
  [[gnu::always_inline]] bool value(PyObject* value, int depth) {
    return PyUnicode_CheckExact(value) ? text(value) : other(value, depth);
  }

  bool other(PyObject* value, int depth) {
    if (PyDict_CheckExact(value)) {
      return depth < kMaxDepth && dict(value, depth + 1);
    }
    if (PyList_CheckExact(value) || PyTuple_CheckExact(value)) {
      return depth < kMaxDepth && sequence(value, depth + 1);
    }
    return scalar(value);
  }

  bool scalar(PyObject* value) {
    if (PyLong_CheckExact(value)) {
      return integer(value);
    }
    if (PyFloat_CheckExact(value)) {
      return real(PyFloat_AS_DOUBLE(value));
    }
    if (value == Py_None || value == Py_True || value == Py_False) {
      out_.put(value == Py_None ? std::string_view("null") : value == Py_True ? "true" : "false");
      return true;
    }
    return false;
  }

  // With a space behind it unless the text is compact.
  void separate(char sign) noexcept {
    char* const at = out_.at();
    at[0] = sign;
    at[1] = ' ';
    out_.written(at + gap_);
  }

  // Overwrites the separator after the last item.
  void close(char bracket, bool empty) {
    out_.written(out_.at() - (empty ? 0 : gap_));
    out_.ask(0);
    out_.put(bracket);
  }

  bool dict(PyObject* dict, int depth) {
    PyObject *name = nullptr, *item = nullptr;
    Py_ssize_t position = 0;
    out_.put('{');
    for (std::size_t place = kPlaces * static_cast<std::size_t>(depth); next_item(dict, position, name, item);
         ++place) {
      out_.ask(0);
      // The outermost dict has no sibling to share keys with.
      if (!(depth == 1 ? write_key(name) : key(name, place % kKeys)) || !value(item, depth)) {
        return false;
      }
      separate(',');
    }
    close('}', PyDict_GET_SIZE(dict) == 0);
    return true;
  }

  // With the colon. The dicts of a list mostly have the same objects as keys at the same places: their text is copied
  // from where it stands already.
  [[gnu::always_inline]] bool key(PyObject* name, std::size_t place) {
    if (names_[place] != name) [[unlikely]] {
      return new_key(name, place);
    }
    char text[kMaxKeyBytes];  // the two places may be so near that they share bytes
    std::memcpy(text, out_.written_at(keys_[place].start), sizeof text);
    std::memcpy(out_.at(), text, sizeof text);
    out_.written(out_.at() + keys_[place].bytes);
    return true;
  }

  [[gnu::always_inline]] bool write_key(PyObject* name) {
    if (PyUnicode_CheckExact(name)) {
      if (!text(name)) {
        return false;
      }
    } else {
      out_.put('"');
      if (!scalar(name)) {
        return false;
      }
      out_.put('"');
    }
    separate(':');
    return true;
  }

  [[gnu::noinline]] bool new_key(PyObject* name, std::size_t place) {
    const std::size_t start = out_.size();
    if (!write_key(name)) {
      return false;
    }
    const std::size_t bytes = out_.size() - start;
    if (bytes <= kMaxKeyBytes) {
      names_[place] = name;
      keys_[place] = {start, bytes};
    }
    return true;
  }

  bool sequence(PyObject* items, int depth) {
    const Py_ssize_t size = PySequence_Fast_GET_SIZE(items);
    out_.put('[');
    for (Py_ssize_t i = 0; i < size; ++i) {
      out_.ask(0);
      if (!value(PySequence_Fast_GET_ITEM(items, i), depth)) {
        return false;
      }
      separate(',');
    }
    close(']', size == 0);
    return true;
  }

  bool integer(PyObject* number) {
    std::int64_t small = 0;
    if (!integer_of(number, small)) {
      return false;
    }
    if (small >= 0 && small < 10) {
      out_.put(static_cast<char>('0' + small));
    } else {
      out_.written(std::to_chars(out_.at(), out_.at() + kMaxIntegerBytes, small).ptr);
    }
    return true;
  }

  bool real(double number) {
    if (!std::isfinite(number)) {
      return false;
    }
    out_.written(wire::json::put_real(out_.at(), number));
    return true;
  }

  [[gnu::always_inline]] bool text(PyObject* text) {
    if (PyUnicode_IS_COMPACT_ASCII(text)) [[likely]] {
      const auto length = static_cast<std::size_t>(PyUnicode_GET_LENGTH(text));
      char* const at = out_.at();
      if (length < kShort && copy_plain(ascii_of(text).data(), length, at + 1)) [[likely]] {
        at[0] = at[length + 1] = '"';
        out_.written(at + length + 2);
        return true;
      }
    }
    any_text(text);
    return true;
  }

  [[gnu::noinline]] void any_text(PyObject* text) {
    const auto length = static_cast<std::size_t>(PyUnicode_GET_LENGTH(text));
    out_.put('"');
    switch (PyUnicode_KIND(text)) {
      case PyUnicode_1BYTE_KIND:
        characters(PyUnicode_1BYTE_DATA(text), length);
        break;
      case PyUnicode_2BYTE_KIND:
        characters(PyUnicode_2BYTE_DATA(text), length);
        break;
      default:
        characters(PyUnicode_4BYTE_DATA(text), length);
    }
    out_.put('"');
  }

  // Reserving the longest form of every character would waste memory. So each part is as long as surely fits.
  template <class Character>
  void characters(const Character* text, std::size_t length) {
    using wire::json::escape_room;
    constexpr std::size_t kMinPart = 64;
    for (std::span rest(text, length); !rest.empty();) {
      out_.ask(rest.size() + escape_room(std::min(rest.size(), kMinPart)));
      const std::size_t part = std::min(rest.size(), (out_.room() - escape_room(0)) / wire::json::kMaxCharacterBytes);
      out_.written(wire::json::escape_text(rest.first(part), encoding_, out_.at()));
      rest = rest.subspan(part);
    }
  }

  struct Key {
    std::size_t start;
    std::size_t bytes;
  };
  static constexpr std::size_t kPlaces = 16;  ///< in a dict; those of the next depth follow
  static constexpr std::size_t kKeys = 2 * kPlaces;

  std::ptrdiff_t gap_;  ///< bytes of a separator
  JsonEncoding encoding_;
  Output<Bytes> out_;
  // The most recently written keys, by position. No Python code runs meanwhile, so the pointers stay valid.
  std::array<PyObject*, kKeys> names_{};
  std::array<Key, kKeys> keys_;  // where they stand; of those that have a name
};

// Calls json.dumps. It is looked up each time, so that a patched function is used.
Ref dumps(PyObject* value, JsonEncoding encoding) {
  const Ref module = Ref::steal(PyImport_ImportModule("json"));
  const Ref function = Ref::steal(module ? PyObject_GetAttrString(module.get(), "dumps") : nullptr);
  if (!function) {
    return {};
  }
  if (encoding == JsonEncoding::ascii) {
    return Ref::steal(PyObject_CallOneArg(function.get(), value));
  }
  const Ref keywords = Ref::steal(Py_BuildValue("{sO}", "ensure_ascii", Py_False));
  return Ref::steal(keywords ? PyObject_VectorcallDict(function.get(), &value, 1, keywords.get()) : nullptr);
}

}  // namespace

bool write_json(PyObject* value, bool compact, std::string& out, JsonEncoding encoding) {
  const std::size_t start = out.size();
  Writer writer(compact, encoding, out, start);
  const bool written = writer.write(value);
  out.resize(written ? writer.end() : start);
  return written;
}

std::optional<std::string_view> write_json_over(std::string& room, PyObject* value, bool compact) {
  Writer writer(compact, JsonEncoding::ascii, room, 0);
  return writer.write(value) ? std::optional(std::string_view(room.data(), writer.end())) : std::nullopt;
}

Ref json_text(PyObject* value) {
  constexpr std::size_t kMaxReserve = std::size_t{1} << 20U;
  static std::size_t last = 0;  // how long the last one was, and the next mostly is; used under the GIL
  AsciiText text;
  text.resize(last + last / 8 + kMinGrowth);
  Writer writer(false, JsonEncoding::ascii, text, 0);
  if (!writer.write(value)) {
    return {};
  }
  text.resize(writer.end());
  last = std::min(writer.end(), kMaxReserve);
  return text.take();
}

bool append_json(std::string& out, PyObject* value, JsonEncoding encoding) {
  if (write_json(value, false, out, encoding)) {
    return true;
  }
  const Ref text = dumps(value, encoding);
  // The error handler writes a surrogate as JSON does.
  const Ref bytes = Ref::steal(text ? PyUnicode_AsEncodedString(text.get(), "utf-8", "backslashreplace") : nullptr);
  if (!bytes) {
    report_depth_as_value_error();
    return false;
  }
  out.append(PyBytes_AS_STRING(bytes.get()), static_cast<std::size_t>(PyBytes_GET_SIZE(bytes.get())));
  return true;
}

void report_depth_as_value_error() {
  if (PyErr_ExceptionMatches(PyExc_RecursionError) != 0) {
    PyErr_SetString(PyExc_ValueError, "payload is nested too deep, or contains itself; keep it within 500 levels");
  }
}

}  // namespace peercore::bindings
