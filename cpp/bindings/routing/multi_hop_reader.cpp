// Converts Python objects to messages. Incoming ones are untrusted dicts of any content.
#include <algorithm>
#include <array>
#include <optional>
#include <utility>

#include "base/dict_items.hpp"
#include "peercore/base/iso_time.hpp"
#include "peercore/routing/wire_reader.hpp"
#include "peercore/wire/json/value.hpp"
#include "routing/multi_hop.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

using routing::Forwarding;
using routing::HopMessage;

// Interned, in the order in which nodes write them.
std::array<PyObject*, 3> part_names_{};
std::array<PyObject*, 9> forward_names_{};

template <class... Texts>
auto interned(Texts... texts) {
  return std::array{PyUnicode_InternFromString(texts)...};
}

// Empty unless it is a str of an acceptable length.
std::string_view text_of(PyObject* value, std::size_t max_length = Forwarding::kMaxIdBytes) {
  const std::string_view text = value != nullptr ? utf8_of(value) : std::string_view();
  return text.size() <= max_length ? text : std::string_view();
}

template <class Text>
bool read_text(PyObject* value, Text& text, std::size_t max_length = Forwarding::kMaxIdBytes) {
  text = text_of(value, max_length);
  return !text.empty();
}

template <class Integer>
bool read_integer(PyObject* value, Integer& number) {
  if (value == nullptr) {
    return true;  // its default stays
  }
  if (!PyLong_Check(value) || PyBool_Check(value)) {
    return false;
  }
  constexpr std::int64_t kMax = std::numeric_limits<Integer>::max();
  std::int64_t read = 0;
  if (!integer_of(value, read)) {
    int sign = 0;
    static_cast<void>(PyLong_AsLongLongAndOverflow(value, &sign));
    read = sign * kMax;
  }
  number = static_cast<Integer>(std::clamp(read, -kMax, kMax));
  return true;
}

template <class Text>
bool read_names(PyObject* value, std::vector<Text>& names, std::size_t max_count = Forwarding::kMaxPathLength,
                std::size_t max_length = Forwarding::kMaxIdBytes) {
  names.clear();
  if (value == nullptr) {
    return true;
  }
  if (!PyList_Check(value) || static_cast<std::size_t>(PyList_GET_SIZE(value)) > max_count) {
    return false;
  }
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(value); ++i) {
    if (names.emplace_back(text_of(PyList_GET_ITEM(value, i), max_length)).empty()) {
      return false;
    }
  }
  return true;
}

[[gnu::noinline]] bool read_deadline(PyObject* value, std::int64_t& us) {
  const auto time = parse_iso(text_of(value));
  us = time ? time->us : 0;
  return time.has_value();
}

[[gnu::noinline]] bool read_extension(PyObject* via, PyObject* signature, HopMessage& message) {
  message.extension = std::make_unique<routing::HopExtension>();
  return read_names(via, message.extension->via) &&
         (signature == nullptr || read_text(signature, message.extension->signature, Forwarding::kMaxSignatureBytes));
}

// A payload's JSON as json.dumps writes it, valid until Python code runs or the next call. A large or unusual one is
// written to the empty `spill`. Nothing, with a Python error set, unless every node on the path can read it.
std::optional<std::string_view> payload_text(PyObject* payload, std::string& spill) {
  constexpr std::size_t kMaxBufferBytes = 1 << 17;
  static std::string buffer;  // used under the GIL, by nothing that runs Python code
  const auto written = write_json_over(buffer, payload, false);
  if (buffer.capacity() > kMaxBufferBytes) [[unlikely]] {
    spill.swap(buffer);  // the characters stay where they are
  }
  if (written) [[likely]] {
    return written;
  }
  spill.clear();
  if (!append_json(spill, payload)) {
    return std::nullopt;
  }
  if (!wire::json::is_json(spill)) {
    PyErr_Format(PyExc_ValueError, "payload is nested deeper than %zu, or has a number too long to read",
                 wire::json::kMaxJsonDepth);
    return std::nullopt;
  }
  return spill;
}

bool read_payload(PyObject* value, HopForwarding::From from, std::size_t max_bytes, ReadMessage& message) {
  if (value == nullptr) {
    message.payload = "{}";
    return true;
  }
  if (from == HopForwarding::From::link && PyBytes_Check(value)) {
    message.payload = {PyBytes_AS_STRING(value), static_cast<std::size_t>(PyBytes_GET_SIZE(value))};
    return message.payload.starts_with('{') && message.payload.size() <= max_bytes;
  }
  if (!PyDict_Check(value)) {
    return false;
  }
  const std::optional<std::string_view> text = payload_text(value, message.spill);
  if (!text) {
    PyErr_Clear();  // what JSON cannot hold did not come over the wire
    return false;
  }
  message.payload = *text;
  return text->size() <= max_bytes;
}

}  // namespace

std::optional<HopForwarding::Submitted> HopForwarding::submit(std::string_view destination, PyObject* payload,
                                                              std::int64_t ttl_s, bool confirm) {
  const routing::Moment time = now();  // first, because a clock callable would invalidate the payload's text
  if (const std::string_view refusal = core().refusal(destination, ttl_s, time); !refusal.empty()) {
    return Submitted{{}, refusal};
  }
  std::string spill;
  const std::optional<std::string_view> text = payload_text(payload, spill);
  if (!text) {
    return std::nullopt;
  }
  if (!PyDict_Check(payload) || text->size() > max_payload_bytes_) {
    core_.count_refused();
    return Submitted{{}, PyDict_Check(payload) ? "too_large" : "malformed"};
  }
  return Submitted{core_.submit(destination, *text, ttl_s, confirm, time).id, {}};
}

void intern_hop_fields() {
  part_names_ = interned("message_id", "forward", "payload");
  forward_names_ = interned("original_sender", "final_destination", "path", "hop_count", "max_hops", "ttl",
                            "expires_at", "via", "signature");
}

HopParts::HopParts(PyObject* message) {
  if (PyDict_Check(message)) [[likely]] {
    const auto [its_id, its_forward] = items_named(message, std::array{part_names_[0], part_names_[1]});
    id = its_id;
    forward = its_forward != nullptr && PyDict_Check(its_forward) ? its_forward : nullptr;
  }
}

PyObject* destination_of(PyObject* forward) {
  return items_named(forward, std::array{forward_names_[0], forward_names_[1]}).back();
}

// The payload comes first: writing it may run Python code, after which nothing that was borrowed could be relied on.
[[gnu::flatten]] bool HopForwarding::read(PyObject* sender, PyObject* data, ReadMessage& message, From from) {
  // The limits apply to incoming messages. The file also holds this node's own, and paths that end with this node.
  const auto limit = [from](std::size_t incoming) { return from == From::file ? std::string::npos : incoming; };
  const std::size_t max_id = limit(Forwarding::kMaxIdBytes);
  if (!PyDict_Check(data) ||
      !read_payload(items_named(data, part_names_).back(), from, limit(max_payload_bytes_), message)) {
    return false;
  }
  const HopParts parts(data);
  if (parts.forward == nullptr) {
    return false;
  }
  const auto [original_sender, destination, path, hop_count, max_hops, ttl, expires_at, via, signature] =
      items_named(parts.forward, forward_names_);
  if (!read_names(path, path_, limit(Forwarding::kMaxPathLength), max_id)) {
    return false;
  }
  message.path = path_;
  message.ttl_s = default_ttl_s();
  message.max_hops = routing::ForwardingConfig{}.max_hops;
  return read_text(parts.id, message.id) && read_text(destination, message.final_destination, max_id) &&
         read_text(original_sender != nullptr ? original_sender : sender, message.original_sender, max_id) &&
         read_integer(ttl, message.ttl_s) && read_integer(hop_count, message.hop_count) && message.hop_count >= 0 &&
         read_integer(max_hops, message.max_hops) &&
         (expires_at == nullptr || read_deadline(expires_at, message.expires_us)) &&
         ((via == nullptr && signature == nullptr) || read_extension(via, signature, message));
}

bool HopForwarding::read_wire(std::string_view text, ReadMessage& message) {
  return routing::read_wire(text, path_, message) && message.payload.size() <= max_payload_bytes_;
}

}  // namespace peercore::bindings
