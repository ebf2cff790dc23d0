#include "wire/cbor_scalars.hpp"

#include "base/byte_view.hpp"
#include "base/datetime.hpp"

namespace peercore::bindings {

// Beyond 64 bits with a sign. Calls int's own methods, ignoring overrides.
bool CborScalars::big(PyObject* number, bool negative) {
  auto* const type = reinterpret_cast<PyObject*>(&PyLong_Type);
  const Ref size = Ref::steal(negative ? PyLong_Type.tp_as_number->nb_invert(number) : Ref::share(number).release());
  const Ref bits = Ref::steal(size ? PyObject_CallMethod(type, "bit_length", "O", size.get()) : nullptr);
  const Py_ssize_t count = bits ? (PyLong_AsSsize_t(bits.get()) + 7) / 8 : 0;
  const Ref digits =
      Ref::steal(bits ? PyObject_CallMethod(type, "to_bytes", "Ons", size.get(), count, "big") : nullptr);
  if (!digits) {
    return false;
  }
  const std::string_view text(PyBytes_AS_STRING(digits.get()), static_cast<std::size_t>(count));
  if (text.size() <= sizeof(std::uint64_t)) {
    head(negative ? Major::negative : Major::positive, get_number<sizeof(std::uint64_t)>(text.data()));
    return true;
  }
  head(Major::tag, negative ? wire::cbor::kNegativeBig : wire::cbor::kPositiveBig);
  return bytes(text);
}
bool CborScalars::buffer(PyObject* object) {
  if (const ByteView view(object); view.ok()) {
    return bytes(view.bytes());
  }
  // In pieces, or in another order: as bytes() has it.
  PyErr_Clear();
  const Ref copy = Ref::steal(PyBytes_FromObject(object));
  return copy && bytes({PyBytes_AS_STRING(copy.get()), static_cast<std::size_t>(PyBytes_GET_SIZE(copy.get()))});
}
template <class Unit>
bool CborScalars::wide(const Unit* text, std::size_t length) {
  const std::optional<std::size_t> size = wire::cbor::utf8_size(text, length);
  if (!size) {
    return refusal_.because("a lone surrogate has no encoding");
  }
  head(Major::text, *size);
  out_.written(wire::cbor::put_utf8(out_.room(*size), text, length));
  return true;
}
bool CborScalars::wide_text(PyObject* text) {
  const auto length = static_cast<std::size_t>(PyUnicode_GET_LENGTH(text));
  switch (PyUnicode_KIND(text)) {
    case PyUnicode_1BYTE_KIND:
      return wide(PyUnicode_1BYTE_DATA(text), length);
    case PyUnicode_2BYTE_KIND:
      return wide(PyUnicode_2BYTE_DATA(text), length);
    default:
      return wide(PyUnicode_4BYTE_DATA(text), length);
  }
}
bool CborScalars::time(PyObject* datetime) {
  ZonedTime time;
  switch (read_datetime(datetime, time)) {
    case TimeRefusal::none:
      break;
    case TimeRefusal::no_zone:
      return refusal_.because("a datetime needs a time zone; set its tzinfo");
    case TimeRefusal::out_of_range:
      return refusal_.because("in UTC, the datetime is outside the years 1 to 9999");
    case TimeRefusal::raised:
      return false;
  }
  char text[kMaxIsoBytes];
  std::size_t size = write_iso(time, text);
  if (constexpr std::string_view kUtc = "+00:00"; std::string_view(text, size).ends_with(kUtc)) {
    size -= kUtc.size();
    text[size++] = 'Z';
  }
  head(Major::tag, wire::cbor::kTimeText);
  head(Major::text, size);
  out_.put({text, size});
  return true;
}
}  // namespace peercore::bindings
