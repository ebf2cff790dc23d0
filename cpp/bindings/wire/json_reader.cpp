#include "wire/json_reader.hpp"

#include <algorithm>
#include <array>
#include <functional>
#include <limits>
#include <memory>
#include <new>
#include <numeric>
#include <span>
#include <string_view>
#include <vector>

#include "peercore/wire/json/scan.hpp"
#include "peercore/wire/json/text.hpp"
#include "peercore/wire/json/value.hpp"
#include "wire/json_keys.hpp"

namespace peercore::bindings {
namespace {

namespace scan = wire::json;

// Deeper text is left to Python's parser, whose limit depends on the caller's stack depth.
constexpr int kMaxDepth = 200;

// The items read so far of the arrays and objects that are still open. Owns the references.
class ValueStack {
 public:
  ValueStack() = default;
  ValueStack(const ValueStack&) = delete;
  ValueStack& operator=(const ValueStack&) = delete;
  ~ValueStack() {
    std::for_each(values_, values_ + size_, [](PyObject* value) { Py_DECREF(value); });
  }

  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  [[nodiscard]] PyObject* const* from(std::size_t base) const noexcept { return values_ + base; }
  /// Takes over a reference. Returns false for null.
  [[nodiscard]] bool push(PyObject* value) {
    if (value == nullptr) {
      return false;
    }
    if (size_ == capacity_) {
      grow();
    }
    values_[size_++] = value;
    return true;
  }
  /// Pops the values from `base` on. Their references pass to the caller.
  void release(std::size_t base) noexcept { size_ = base; }

 private:
  void grow() {
    std::vector<PyObject*> larger(capacity_ * 2);
    std::copy_n(values_, size_, larger.data());
    heap_.swap(larger);
    values_ = heap_.data();
    capacity_ = heap_.size();
  }

  std::array<PyObject*, 128> inline_;  // enough for most texts; uninitialised, because clearing it would cost more
  std::vector<PyObject*> heap_;
  PyObject** values_ = inline_.data();
  std::size_t size_ = 0;
  std::size_t capacity_ = inline_.size();
};

PyObject* ascii_str(std::string_view text) {
  PyObject* made = PyUnicode_New(static_cast<Py_ssize_t>(text.size()), '~');
  // The empty str is a singleton and must not be written to.
  if (made != nullptr && !text.empty()) {
    std::copy(text.begin(), text.end(), PyUnicode_1BYTE_DATA(made));
  }
  return made;
}

// As PyUnicode_FromKindAndData, but with loops that the compiler vectorizes.
PyObject* str_of(std::span<const std::uint32_t> characters) {
  constexpr std::uint32_t kMaxCodePoint = 0x10FFFF;
  // The limits of a str's kinds are powers of two, so the union of the bits selects the same kind as the maximum.
  const std::uint32_t bits = std::accumulate(characters.begin(), characters.end(), 0U, std::bit_or());
  PyObject* made = PyUnicode_New(std::ssize(characters), std::min(bits, kMaxCodePoint));
  if (made == nullptr) {
    return nullptr;
  }
  const auto fill = [&]<class Char>(Char* out) {
    std::ranges::transform(characters, out, [](std::uint32_t c) { return static_cast<Char>(c); });
  };
  switch (PyUnicode_KIND(made)) {
    case PyUnicode_1BYTE_KIND:
      fill(PyUnicode_1BYTE_DATA(made));
      break;
    case PyUnicode_2BYTE_KIND:
      fill(PyUnicode_2BYTE_DATA(made));
      break;
    default:
      std::ranges::copy(characters, PyUnicode_4BYTE_DATA(made));
  }
  return made;
}

struct DiscardWriter {
  void operator()(PyUnicodeWriter* writer) const noexcept { PyUnicodeWriter_Discard(writer); }
};

// A recursive-descent parser. A method that fails returns null. A Python error is then set if memory ran out. If none
// is set, the caller falls back to Python's parser.
class Reader {
 public:
  /// `raw_key`: a key of the outermost object whose value stays JSON text, in bytes. It may be null.
  Reader(std::string_view text, PyObject* raw_key)
      : at_(text.data()), end_(text.data() + text.size()), raw_key_(raw_key) {}

  PyObject* document() {
    skip_space();
    Ref found = Ref::steal(raw_key_ != nullptr && peek() == '{' ? nested(&Reader::object_with_raw_value) : value());
    skip_space();
    return at_ == end_ ? found.release() : nullptr;
  }

 private:
  // The current byte, or zero at the end, which starts no token.
  [[nodiscard]] char peek() const noexcept { return at_ != end_ ? *at_ : '\0'; }
  void skip_space() noexcept { at_ = scan::skip_space(at_, end_); }
  bool consume(char expected) noexcept {
    const bool found = peek() == expected;
    at_ += found ? 1 : 0;
    return found;
  }

  PyObject* value() {
    switch (peek()) {
      case '"':
        return string();
      case '{':
        return nested(&Reader::object);
      case '[':
        return nested(&Reader::array);
      case 't':
        return consume("true") ? Py_NewRef(Py_True) : nullptr;
      case 'f':
        return consume("false") ? Py_NewRef(Py_False) : nullptr;
      case 'n':
        return consume("null") ? Py_NewRef(Py_None) : nullptr;
      default:
        return number();
    }
  }

  PyObject* nested(PyObject* (Reader::*container)()) {
    if (depth_ == kMaxDepth) {
      return nullptr;
    }
    ++depth_;
    ++at_;
    skip_space();
    PyObject* found = (this->*container)();
    --depth_;
    return found;
  }

  PyObject* array() {
    const std::size_t base = values_.size();
    if (!consume(']')) {
      do {
        skip_space();
        if (!values_.push(value())) {
          return nullptr;
        }
        skip_space();
      } while (consume(','));
      if (!consume(']')) {
        return nullptr;
      }
    }
    const auto count = static_cast<Py_ssize_t>(values_.size() - base);
    PyObject* list = PyList_New(count);
    if (list != nullptr) {
      std::copy_n(values_.from(base), count, PySequence_Fast_ITEMS(list));
      values_.release(base);
    }
    return list;
  }

  PyObject* object() {
    return object_of([this](PyObject* /*key*/) { return value(); });
  }
  PyObject* object_with_raw_value() {
    return object_of([this](PyObject* key) { return PyUnicode_Compare(key, raw_key_) == 0 ? raw_value() : value(); });
  }

  template <class Value>
  PyObject* object_of(Value value_of) {
    const std::size_t base = values_.size();
    if (!consume('}')) {
      do {
        skip_space();
        if (peek() != '"' || !values_.push(key())) {
          return nullptr;
        }
        skip_space();
        if (!consume(':')) {
          return nullptr;
        }
        skip_space();
        if (!values_.push(value_of(*(values_.from(values_.size()) - 1)))) {
          return nullptr;
        }
        skip_space();
      } while (consume(','));
      if (!consume('}')) {
        return nullptr;
      }
    }
    return dict(base);
  }

  PyObject* raw_value() {
    const char* const start = at_;
    const char* const stop = scan::value_end(start, end_, static_cast<std::size_t>(kMaxDepth - depth_));
    if (stop == nullptr) {
      return nullptr;
    }
    at_ = stop;
    return PyBytes_FromStringAndSize(start, stop - start);
  }

  // Keys and values alternate from `base` on. A repeated key keeps its first position and its last value.
  PyObject* dict(std::size_t base) {
    const std::size_t count = (values_.size() - base) / 2;
    Ref made = Ref::steal(new_presized_dict(count));
    if (!made) {
      return nullptr;
    }
    PyObject* const* item = values_.from(base);
    for (std::size_t i = 0; i < count; ++i, item += 2) {
      if (PyDict_SetItem(made.get(), item[0], item[1]) < 0) {
        return nullptr;
      }
    }
    std::for_each(values_.from(base), item, [](PyObject* value) { Py_DECREF(value); });
    values_.release(base);
    return made.release();
  }

  PyObject* key() {
    const char* const start = at_ + 1;
    const char* const stop = scan::plain_end(start, end_);
    const auto length = static_cast<std::size_t>(stop - start);
    if (stop == end_ || *stop != '"' || length > JsonKeys::kMaxKeyBytes) {
      return string();
    }
    at_ = stop + 1;
    return keys_.find({start, length});
  }

  PyObject* string() {
    const char* const start = at_ + 1;
    const char* const stop = scan::plain_end(start, end_);
    if (stop != end_ && *stop == '"') {
      at_ = stop + 1;
      return ascii_str({start, stop});
    }
    return decoded_string();
  }

  // Not inline, so that the recursive methods do not have its buffer on their stack.
  [[gnu::noinline]] PyObject* decoded_string() {
    scan::TextBuffer buffer;
    std::unique_ptr<PyUnicodeWriter, DiscardWriter> writer;  // only for a string of several parts
    for (scan::TextPart part{.end = at_ + 1}; !part.is_last;) {
      part = scan::decode_text(part.end, end_, buffer);
      Ref text = Ref::steal(part.end != nullptr ? str_of({buffer.data(), part.characters}) : nullptr);
      if (!text) {
        return nullptr;
      }
      at_ = part.end + 1;
      if (!writer) {
        if (part.is_last) {
          return text.release();
        }
        writer.reset(PyUnicodeWriter_Create(0));
      }
      if (!writer || PyUnicodeWriter_WriteStr(writer.get(), text.get()) < 0) {
        return nullptr;
      }
    }
    return PyUnicodeWriter_Finish(writer.release());
  }

  bool consume(std::string_view word) noexcept {
    const bool found = std::string_view(at_, end_).starts_with(word);
    at_ += found ? word.size() : 0;
    return found;
  }

  PyObject* number() {
    const scan::Number found = scan::scan_number(at_, end_);
    switch (found.kind) {
      case scan::NumberKind::integer:
        at_ = found.end;
        return PyLong_FromLongLong(found.integer);
      case scan::NumberKind::real:
        at_ = found.end;
        return PyFloat_FromDouble(found.real);
      case scan::NumberKind::none:
        break;
    }
    return not_finite();
  }

  // Python's json module accepts NaN, Infinity and -Infinity, which JSON does not have.
  PyObject* not_finite() {
    if (consume("NaN")) {
      return PyFloat_FromDouble(std::numeric_limits<double>::quiet_NaN());
    }
    const double sign = consume('-') ? -1.0 : 1.0;
    return consume("Infinity") ? PyFloat_FromDouble(sign * std::numeric_limits<double>::infinity()) : nullptr;
  }

  const char* at_;
  const char* end_;
  PyObject* raw_key_;
  int depth_ = 0;
  JsonKeys& keys_ = common_keys();
  ValueStack values_;
};

}  // namespace

PyObject* try_read_json(std::string_view text, PyObject* raw_key) {
  try {
    return Reader(text, raw_key).document();
  } catch (const std::bad_alloc&) {
    return PyErr_NoMemory();
  }
}

PyObject* read_json(const char* text, std::size_t size) {
  PyObject* found = try_read_json({text, size});
  if (found != nullptr || PyErr_Occurred() != nullptr) {
    return found;
  }
  const Ref decoded = Ref::steal(PyUnicode_DecodeUTF8(text, static_cast<Py_ssize_t>(size), "strict"));
  return decoded ? read_json_str(decoded.get()) : nullptr;
}

PyObject* read_json_body(std::string_view body) {
  constexpr std::string_view kStripped = " \t\n\r\v\f";
  const std::size_t first = body.find_first_not_of(kStripped);
  if (first == std::string_view::npos) {
    Py_RETURN_NONE;
  }
  const std::size_t last = body.find_last_not_of(kStripped);
  return read_json(body.data() + first, last + 1 - first);
}

PyObject* read_json_around(std::string_view body, PyObject* raw_key) {
  PyObject* found = try_read_json(body, raw_key);
  return found != nullptr || PyErr_Occurred() != nullptr ? found : read_json_body(body);
}

PyObject* read_json_str(PyObject* text) {
  // Looked up each time, so that a patched function is used.
  const Ref module = Ref::steal(PyImport_ImportModule("json"));
  return module ? PyObject_CallMethod(module.get(), "loads", "(O)", text) : nullptr;
}

}  // namespace peercore::bindings
