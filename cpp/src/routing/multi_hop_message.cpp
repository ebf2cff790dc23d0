#include "peercore/routing/multi_hop_message.hpp"

#include <algorithm>
#include <array>

#include "peercore/base/hex.hpp"
#include "peercore/base/iso_time.hpp"
#include "peercore/wire/json/scan.hpp"

namespace peercore::routing {
namespace {

constexpr std::size_t kBaseDigits = 16;  // v1.2's ids, and ours
constexpr std::size_t kMaxSuffix = 5;    // "~" and the number

bool is_digit(char c) noexcept { return c >= '0' && c <= '9'; }
bool is_hex(char c) noexcept { return is_digit(c) || (c >= 'a' && c <= 'f'); }

void append_key(std::string_view name, std::string& out) {
  out += ", \"";
  out += name;
  out += "\": ";
}

void append_text(std::string_view name, std::string_view value, std::string& out) {
  append_key(name, out);
  append_quoted(value, out);
}

void append_number(std::string_view name, std::int64_t value, std::string& out) {
  append_key(name, out);
  out += std::to_string(value);
}

void append_time(std::string_view name, std::int64_t us, std::string& out) {
  append_key(name, out);
  out += '"';
  append_iso({us, 0}, out);
  out += '"';
}

template <class Text>
void append_names(std::string_view name, std::span<const Text> names, std::string_view last, std::string& out) {
  append_key(name, out);
  out += '[';
  for (const Text& each : names) {
    append_quoted(each, out);
    out += ", ";
  }
  append_quoted(last, out);
  out += ']';
}

}  // namespace

void append_quoted(std::string_view text, std::string& out) {
  out += '"';
  const char* const rest = wire::json::plain_end(text.data(), text.data() + text.size());  // mostly all of it
  out.append(text.data(), rest);
  for (const char c : std::string_view(rest, text.data() + text.size())) {
    const auto code = static_cast<unsigned char>(c);
    if (c == '"' || c == '\\') {
      out += '\\';
      out += c;
    } else if (code < 0x20) {
      char digits[4];
      out.append("\\u").append(digits, put_hex<sizeof digits>(digits, code));
    } else {
      out += c;
    }
  }
  out += '"';
}

ConfirmedId split_id(std::string_view id) noexcept {
  if (id.size() < kBaseDigits + 2 || id.size() > kBaseDigits + kMaxSuffix || id[kBaseDigits] != '~' ||
      !std::all_of(id.begin(), id.begin() + kBaseDigits, is_hex) ||
      !std::all_of(id.begin() + kBaseDigits + 1, id.end(), is_digit)) {
    return {id, false};
  }
  return {id.substr(0, kBaseDigits), true};
}

std::string_view name_of(HopStatus status) noexcept {
  static constexpr std::array<std::string_view, 5> kNames = {"pending", "forwarding", "delivered", "failed", "expired"};
  return kNames[static_cast<std::size_t>(status)];
}

void append_wire(const HopMessage& message, std::string_view own_id, std::string_view id, std::string& out) {
  out += "{\"message_id\": ";
  append_quoted(id, out);
  out += ", \"forward\": {\"original_sender\": ";
  append_quoted(message.original_sender, out);
  append_text("final_destination", message.final_destination, out);
  append_names("path", message.path, own_id, out);
  append_number("hop_count", message.hop_count, out);
  append_number("max_hops", message.max_hops, out);
  append_number("ttl", message.ttl_s, out);
  append_time("expires_at", message.expires_us, out);
  if (const HopExtension* extension = message.extension.get(); extension != nullptr) {
    if (!extension->via.empty()) {
      append_names("via", std::span(extension->via).first(extension->via.size() - 1), extension->via.back(), out);
    }
    if (!extension->signature.empty()) {
      append_text("signature", extension->signature, out);
    }
  }
  out += '}';
  append_key("payload", out);
  out += message.payload;
  out += '}';
}

void append_stored(const HopMessage& message, std::string_view own_id, std::string_view id, std::string& out) {
  out += "{\"message_id\": ";
  append_quoted(id, out);
  append_text("original_sender", message.original_sender, out);
  append_text("final_destination", message.final_destination, out);
  append_key("payload", out);
  out += message.payload;
  append_names("path", message.path, own_id, out);
  append_number("hop_count", message.hop_count, out);
  append_number("max_hops", message.max_hops, out);
  append_number("ttl", message.ttl_s, out);
  append_time("created_at", message.created_us, out);
  append_time("expires_at", message.expires_us, out);
  append_text("status", name_of(message.status), out);
  append_number("retry_count", message.retry_count, out);
  if (message.extension != nullptr && !message.extension->signature.empty()) {
    append_text("signature", message.extension->signature, out);
  }
  out += '}';
}

}  // namespace peercore::routing
