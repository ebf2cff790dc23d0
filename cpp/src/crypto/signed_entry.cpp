// The signer and the verifier of a registry entry must derive exactly the same bytes from its fields. This file builds
// those bytes, so a change to either payload invalidates existing signatures.
//
// Scheme v1 is that of protocol v1.2, and joins some fields with '|'. Scheme v2 covers more fields, and prefixes each
// text with its length.

#include "peercore/crypto/signed_entry.hpp"

#include <algorithm>
#include <array>
#include <utility>
#include <vector>

#include "peercore/base/big_endian.hpp"
#include "peercore/base/hex.hpp"
#include "peercore/base/json_string.hpp"
#include "peercore/base/short_text.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/sha256.hpp"

namespace peercore::crypto {
namespace {

constexpr char kDelimiter = '|';
constexpr std::size_t kHashDigits = 16;
constexpr std::string_view kV2Name = "peercore-entry-v2\n";

// ---- Length-prefixed fields

constexpr std::size_t kLengthBytes = 4;
constexpr std::size_t kNumberBytes = 8;

// The `put_*` functions write at `at` and return the end, without checking bounds. For the fields of an entry, the
// caller provides `kFixedBytes + bytes_in(entry)` bytes. A new field must be counted there too.
char* put_text(char* at, std::string_view text) noexcept {
  return copy_text(put_number<kLengthBytes>(at, text.size()), text);
}

char* put_signed(char* at, std::int64_t number) noexcept {
  return put_number<kNumberBytes>(at, static_cast<std::uint64_t>(number));
}

// Writes the fields that v1 verification depends on. This is not the v1 payload: it is used in the v1 cache key and as
// the first part of the v2 payload, so changing it breaks v2 signatures.
char* put_v1_fields(char* at, const SignedEntry& entry) noexcept {
  at = put_text(put_text(at, entry.entity_id), entry.endpoint);
  at = put_number<kLengthBytes>(at, entry.capabilities.size());
  for (const std::string_view capability : entry.capabilities) {
    at = put_text(at, capability);
  }
  at = put_text(put_signed(at, entry.version), entry.registered_at);
  return put_text(put_text(at, entry.node_id), entry.public_key);
}

// Nothing is sorted here. The order of the capabilities is signed, and the caller must pass the clock sorted by node.
char* put_v2_fields(char* at, const SignedEntry& entry) noexcept {
  at = put_text(put_text(put_v1_fields(at, entry), entry.entity_name), entry.status);
  at = put_number<kLengthBytes>(at, entry.clock.size());
  for (const ClockCount& item : entry.clock) {
    at = put_signed(put_text(at, item.node), item.count);
  }
  return put_signed(put_signed(at, entry.hlc_ms), entry.hlc_counter);
}

// ---- Size limits

// What `put_v2_fields` writes for every entry: the lengths of 7 texts and 2 lists, and the numbers `version`, `hlc_ms`
// and `hlc_counter`.
constexpr std::size_t kFixedBytes = 9 * kLengthBytes + 3 * kNumberBytes;

// The rest of the encoded size: the texts, and the list items with their lengths and counts.
std::size_t bytes_in(const SignedEntry& entry) noexcept {
  std::size_t bytes = entry.entity_id.size() + entry.endpoint.size() + entry.registered_at.size() +
                      entry.node_id.size() + entry.public_key.size() + entry.entity_name.size() + entry.status.size();
  for (const std::string_view capability : entry.capabilities) {
    bytes += capability.size() + sizeof(std::uint32_t);
  }
  for (const ClockCount& item : entry.clock) {
    bytes += item.node.size() + sizeof(std::uint32_t) + sizeof(std::uint64_t);
  }
  return bytes;
}

}  // namespace

Result<void> check_size(const SignedEntry& entry, std::size_t max_bytes) {
  if (bytes_in(entry) > max_bytes) {
    return Error{Errc::invalid_argument, "the signed fields are larger than " + std::to_string(max_bytes) + " bytes"};
  }
  return {};
}

// Must match protocol v1.2, which hashes the sorted list as Python's `json.dumps` writes it (hence the space in ", ")
// and keeps the first 16 hexadecimal digits.
std::string capabilities_hash(std::span<const std::string_view> capabilities) {
  std::vector<std::string_view> sorted(capabilities.begin(), capabilities.end());
  std::sort(sorted.begin(), sorted.end());  // bytes of UTF-8 sort as Python sorts code points
  std::string json = "[";
  for (const std::string_view capability : sorted) {
    if (json.size() > 1) {
      json += ", ";
    }
    append_json_string(capability, json);
  }
  json.push_back(']');
  return to_hex(view_of(sha256(json)).substr(0, kHashDigits / 2));
}

Result<std::string> v1_payload(const SignedEntry& entry) {
  // `registered_at` needs no check. It is an ISO timestamp, and as long as no other field can contain the delimiter,
  // the payload splits in only one way whatever this one contains.
  const std::array<std::pair<const char*, std::string_view>, 3> texts = {
      {{"entity_id", entry.entity_id}, {"endpoint", entry.endpoint}, {"node_id", entry.node_id}}};
  for (const auto& [name, text] : texts) {
    if (text.find(kDelimiter) != std::string_view::npos) {
      return Error{Errc::invalid_argument,
                   std::string(name) + " contains '|', which signature scheme v1 cannot tell from its delimiter"};
    }
  }
  const std::string hash = capabilities_hash(entry.capabilities);
  const std::string version = std::to_string(entry.version);
  std::string payload;
  for (const std::string_view part :
       {entry.entity_id, entry.endpoint, std::string_view(hash), std::string_view(version), entry.registered_at}) {
    payload += part;
    payload.push_back(kDelimiter);
  }
  payload += entry.node_id;
  return payload;
}

std::string v2_payload(const SignedEntry& entry) {
  std::string payload(kFixedBytes + bytes_in(entry), '\0');
  payload.resize(static_cast<std::size_t>(put_v2_fields(payload.data(), entry) - payload.data()));
  return payload;
}

Result<std::string> signed_message(const SignedEntry& entry, SignatureScheme scheme) {
  if (scheme == SignatureScheme::v2) {
    std::string message(kV2Name);
    message += view_of(sha256(v2_payload(entry)));
    return message;
  }
  const Result<std::string> payload = v1_payload(entry);
  if (!payload) {
    return payload.error();
  }
  return std::string(view_of(sha256(payload.value())));
}

// Builds the key under which bindings/registry/entry_verifier.cpp caches the result of a verification. It must include
// everything that the result depends on, or an altered entry could pass as verified. The returned view points into
// `room`, a reusable buffer.
std::string_view write_content(const SignedEntry& entry, std::string_view signature, SignatureScheme scheme,
                               std::string& room) {
  const std::size_t max = 1 + kFixedBytes + bytes_in(entry) + kLengthBytes + signature.size();
  if (room.size() < max) {
    room.resize(max);
  }
  char* at = room.data();
  *at++ = static_cast<char>(scheme);
  at = scheme == SignatureScheme::v2 ? put_v2_fields(at, entry) : put_v1_fields(at, entry);
  return {room.data(), static_cast<std::size_t>(put_text(at, signature) - room.data())};
}

}  // namespace peercore::crypto
