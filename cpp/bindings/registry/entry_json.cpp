#include "registry/entry_json.hpp"

#include <array>
#include <charconv>
#include <cstdint>
#include <string_view>
#include <utility>

#include "peercore/base/json_string.hpp"

namespace peercore::bindings {
namespace {

void put_number(std::int64_t number, std::string& out) {
  std::array<char, 24> digits{};
  out.append(digits.data(), std::to_chars(digits.data(), digits.data() + digits.size(), number).ptr);
}

void put_optional(bool present, std::string_view text, std::string& out) {
  if (present) {
    append_json_string(text, out);
  } else {
    out += "null";
  }
}

void put_time(ZonedTime time, std::string& out) {
  out += '"';
  append_iso(time, out);
  out += '"';
}

}  // namespace

void write_entry_json(const crdt::EntryView& entry, bool with_key, std::string& out) {
  out += "{\"entity_id\": ";
  append_json_string(entry.entity_id, out);
  out += ", \"entity_name\": ";
  append_json_string(entry.entity_name, out);
  out += ", \"endpoint\": ";
  append_json_string(entry.endpoint, out);
  out += ", \"capabilities\": [";
  bool first = true;
  for (const std::string_view capability : entry.capabilities) {
    out += std::exchange(first, false) ? "" : ", ";
    append_json_string(capability, out);
  }
  out += "], \"registered_at\": ";
  put_time(entry.registered_at, out);
  out += ", \"last_heartbeat\": ";
  put_time(entry.last_heartbeat, out);
  out += ", \"version\": ";
  put_number(entry.version, out);
  out += ", \"node_id\": ";
  append_json_string(entry.node_id, out);
  out += ", \"signature\": ";
  put_optional(entry.is_signed, entry.signature, out);
  out += entry.status == crdt::Status::active ? ", \"status\": \"active\"" : ", \"status\": \"tombstone\"";
  out += ", \"vector_clock\": {";
  first = true;
  for (const auto& item : entry.clock) {
    out += std::exchange(first, false) ? "" : ", ";
    append_json_string(item.node, out);
    out += ": ";
    put_number(item.count, out);
  }
  out += "}, \"hlc\": [";
  put_number(entry.hlc.ms, out);
  out += ", ";
  put_number(entry.hlc.counter, out);
  out += ']';
  if (with_key && entry.has_public_key) {
    out += ", \"public_key\": ";
    append_json_string(entry.public_key, out);
  }
  if (with_key && entry.is_signed_v2) {
    out += ", \"signature_v2\": ";
    append_json_string(entry.signature_v2, out);
  }
  out += '}';
}

}  // namespace peercore::bindings
