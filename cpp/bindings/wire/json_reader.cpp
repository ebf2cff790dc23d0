#include "wire/json_reader.hpp"

#include <algorithm>
#include <array>
#include <limits>
#include <new>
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

// What the containers that are still open hold so far. Owns the references.
class OpenValues {
 public:
  OpenValues() = default;
  OpenValues(const OpenValues&) = delete;
  OpenValues& operator=(const OpenValues&) = delete;
  ~OpenValues() {
    std::for_each(values_, values_ + size_, [](PyObject* value) { Py_DECREF(value); });
  }

  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  [[nodiscard]] PyObject* const* from(std::size_t base) const noexcept { return values_ + base; }
  /// Takes over a reference. Returns false for null.
  [[nodiscard]] bool push(PyObject* value) {
    if (value == nullptr) {
      return false;
    }
    if (size_ == room_) {
      grow();
    }
    values_[size_++] = value;
    return true;
  }
  /// All from `base` on have another owner now.
  void release(std::size_t base) noexcept { size_ = base; }

 private:
  void grow() {
    std::vector<PyObject*> more(room_ * 2);
    std::copy_n(values_, size_, more.data());
    more_.swap(more);
    values_ = more_.data();
    room_ = more_.size();
  }

  std::array<PyObject*, 128> first_;  // enough for most texts; uninitialised, because clearing it would cost more
  std::vector<PyObject*> more_;
  PyObject** values_ = first_.data();
  std::size_t size_ = 0;
  std::size_t room_ = first_.size();
};

PyObject* ascii_text(std::string_view text) {
  PyObject* made = PyUnicode_New(static_cast<Py_ssize_t>(text.size()), '~');
  // The empty str is a singleton and must not be written to.
  if (made != nullptr && !text.empty()) {
    std::copy(text.begin(), text.end(), PyUnicode_1BYTE_DATA(made));
  }
  return made;
}

PyObject* any_text(const char* at, const scan::TextShape& shape) {
  PyObject* made = PyUnicode_New(static_cast<Py_ssize_t>(shape.characters), shape.highest);
  if (made == nullptr || shape.characters == 0) {
    return made;
  }
  switch (PyUnicode_KIND(made)) {
    case PyUnicode_1BYTE_KIND:
      scan::copy_text(at, shape.end, PyUnicode_1BYTE_DATA(made));
      break;
    case PyUnicode_2BYTE_KIND:
      scan::copy_text(at, shape.end, PyUnicode_2BYTE_DATA(made));
      break;
    default:
      scan::copy_text(at, shape.end, PyUnicode_4BYTE_DATA(made));
  }
  return made;
}

// One pass over the text. A step that fails returns null, with a Python error set (no memory) or without (fall back to
// Python's parser).
class Reader {
 public:
  /// `left`: key of the outermost object whose value is to be its JSON text, in bytes; null: none.
  Reader(std::string_view text, PyObject* left) : at_(text.data()), end_(text.data() + text.size()), left_(left) {}

  PyObject* document() {
    skip_space();
    Ref found = Ref::steal(left_ != nullptr && peek() == '{' ? nested(&Reader::outline) : value());
    skip_space();
    return at_ == end_ ? found.release() : nullptr;
  }

 private:
  // The current byte, or zero at the end, which starts no token.
  [[nodiscard]] char peek() const noexcept { return at_ != end_ ? *at_ : '\0'; }
  void skip_space() noexcept { at_ = scan::skip_space(at_, end_); }
  bool take(char wanted) noexcept {
    const bool found = peek() == wanted;
    at_ += found ? 1 : 0;
    return found;
  }

  PyObject* value() {
    switch (peek()) {
      case '"':
        return text();
      case '{':
        return nested(&Reader::object);
      case '[':
        return nested(&Reader::array);
      case 't':
        return take("true") ? Py_NewRef(Py_True) : nullptr;
      case 'f':
        return take("false") ? Py_NewRef(Py_False) : nullptr;
      case 'n':
        return take("null") ? Py_NewRef(Py_None) : nullptr;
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
    if (!take(']')) {
      do {
        skip_space();
        if (!values_.push(value())) {
          return nullptr;
        }
        skip_space();
      } while (take(','));
      if (!take(']')) {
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
  PyObject* outline() {
    return object_of([this](PyObject* key) { return PyUnicode_Compare(key, left_) == 0 ? text_of_value() : value(); });
  }

  template <class Value>
  PyObject* object_of(Value value_of) {
    const std::size_t base = values_.size();
    if (!take('}')) {
      do {
        skip_space();
        if (peek() != '"' || !values_.push(key())) {
          return nullptr;
        }
        skip_space();
        if (!take(':')) {
          return nullptr;
        }
        skip_space();
        if (!values_.push(value_of(*(values_.from(values_.size()) - 1)))) {
          return nullptr;
        }
        skip_space();
      } while (take(','));
      if (!take('}')) {
        return nullptr;
      }
    }
    return dict(base);
  }

  PyObject* text_of_value() {
    const char* const start = at_;
    const char* const stop = scan::value_end(start, end_, static_cast<std::size_t>(kMaxDepth - depth_));
    if (stop == nullptr) {
      return nullptr;
    }
    at_ = stop;
    return PyBytes_FromStringAndSize(start, stop - start);
  }

  // Keys and values alternate from `base` on. The last one of equal keys wins, at the place of the first.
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
      return text();
    }
    at_ = stop + 1;
    return keys_.find({start, length});
  }

  PyObject* text() {
    const char* const start = at_ + 1;
    const char* const stop = scan::plain_end(start, end_);
    if (stop != end_ && *stop == '"') {
      at_ = stop + 1;
      return ascii_text({start, stop});
    }
    const scan::TextShape shape = scan::measure_text(start, end_);
    if (shape.end == nullptr) {
      return nullptr;
    }
    at_ = shape.end + 1;
    return any_text(start, shape);
  }

  bool take(std::string_view word) noexcept {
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

  // json's own tokens.
  PyObject* not_finite() {
    if (take("NaN")) {
      return PyFloat_FromDouble(std::numeric_limits<double>::quiet_NaN());
    }
    const double sign = take('-') ? -1.0 : 1.0;
    return take("Infinity") ? PyFloat_FromDouble(sign * std::numeric_limits<double>::infinity()) : nullptr;
  }

  const char* at_;
  const char* end_;
  PyObject* left_;
  int depth_ = 0;
  JsonKeys& keys_ = common_keys();
  OpenValues values_;
};

}  // namespace

PyObject* try_read_json(std::string_view text, PyObject* left) {
  try {
    return Reader(text, left).document();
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

PyObject* read_json_around(std::string_view body, PyObject* left) {
  PyObject* found = try_read_json(body, left);
  return found != nullptr || PyErr_Occurred() != nullptr ? found : read_json_body(body);
}

PyObject* read_json_str(PyObject* text) {
  // Looked up each time, so that a patched function is used.
  const Ref module = Ref::steal(PyImport_ImportModule("json"));
  return module ? PyObject_CallMethod(module.get(), "loads", "(O)", text) : nullptr;
}

}  // namespace peercore::bindings
