#pragma once

#include <cstdint>
#include <optional>
#include <string_view>

#include "base/python_api.hpp"
#include "peercore/wire/cbor/head.hpp"
#include "peercore/wire/cbor/real.hpp"
#include "peercore/wire/cbor/text.hpp"
#include "wire/cbor_order.hpp"
#include "wire/cbor_output.hpp"
#include "wire/cbor_refusal.hpp"

namespace peercore::bindings {

/// Writes values that hold no others. Each gives false when there is no encoding, with the refusal or a Python error
/// set, or when only a careful writer may go on.
///
/// The fast writer runs no Python code and triggers no garbage collection, so the values cannot change under it. The
/// rare values that need more are left to a second, careful pass.
class CborScalars {
 public:
  CborScalars(CborOutput& out, bool careful) : out_(out), careful_(careful) {}

  /// Only a careful writer can write the value.
  [[nodiscard]] bool needs_care() const noexcept { return needs_care_; }
  [[nodiscard]] CborRefusal& refusal() noexcept { return refusal_; }

 protected:
  using Major = wire::cbor::Major;

  bool careful() noexcept {
    needs_care_ = needs_care_ || !careful_;
    return careful_;
  }

  void head(Major major, std::uint64_t number) {
    out_.written(wire::cbor::put_head(out_.room(wire::cbor::kMaxHeadBytes), major, number));
  }

  /// None, False or True.
  void constant(PyObject* value) {
    const std::uint8_t low = value == Py_None   ? wire::cbor::kNull
                             : value == Py_True ? wire::cbor::kTrue
                                                : wire::cbor::kFalse;
    out_.put(wire::cbor::first_byte(Major::simple, low));
  }

  bool real(PyObject* number) {
    out_.written(wire::cbor::put_real(out_.room(wire::cbor::kMaxHeadBytes), PyFloat_AS_DOUBLE(number)));
    return true;
  }

  bool integer(PyObject* number) {
    std::int64_t small = 0;
    if (!integer_of(number, small)) [[unlikely]] {
      int sign = 0;
      static_cast<void>(PyLong_AsLongLongAndOverflow(number, &sign));
      return careful() && big(number, sign < 0);
    }
    // CBOR encodes a negative integer as its complement.
    const bool negative = small < 0;
    head(negative ? Major::negative : Major::positive, static_cast<std::uint64_t>(negative ? ~small : small));
    return true;
  }

  bool bytes(std::string_view bytes) {
    head(Major::bytes, bytes.size());
    out_.put(bytes);
    return true;
  }

  /// Writes a bytearray or memoryview.
  bool buffer(PyObject* object);

  bool text(PyObject* text) {
    if (PyUnicode_IS_COMPACT_ASCII(text)) [[likely]] {
      ascii(ascii_of(text));
      return true;
    }
    return wide_text(text);
  }

  void ascii(std::string_view text) {
    constexpr std::size_t kShort = 64;
    if (text.size() > kShort) {
      head(Major::text, text.size());
      out_.put(text);
      return;
    }
    char* const at = wire::cbor::put_head(out_.room(wire::cbor::kMaxHeadBytes + kShort), Major::text, text.size());
    wire::cbor::copy_ascii(text.data(), text.size(), at);
    out_.written(at + text.size());
  }

  /// A datetime.
  bool time(PyObject* datetime);

  CborOutput& out_;
  const bool careful_;
  CborRefusal refusal_;

 private:
  bool big(PyObject* number, bool negative);
  template <class Unit>
  bool wide(const Unit* text, std::size_t length);
  bool wide_text(PyObject* text);

  bool needs_care_ = false;
};

}  // namespace peercore::bindings
