#pragma once

// The datagrams of the `kademlia` package: docs/internals/formats/dht.md.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

#include "peercore/dht/contact.hpp"

namespace peercore::dht {

/// Kademlia's k: contacts in a bucket and in a response, and copies of a value.
inline constexpr std::size_t kReplicas = 20;
/// The largest string or bytes value that fits in the 8,192 bytes that a plain node sends at most.
inline constexpr std::size_t kMaxValueBytes = 8137;

struct Text {
  std::string_view utf8;
};
struct Bytes {
  std::string_view data;
};
using Scalar = std::variant<bool, std::int64_t, std::uint64_t, double, Text, Bytes>;

/// Values are kept and passed on in this form, MessagePack, which is never empty.
[[nodiscard]] std::string encode_value(const Scalar& scalar);
/// nullopt for another type, invalid UTF-8 or more than kMaxValueBytes. The result points into `value`.
[[nodiscard]] std::optional<Scalar> decode_value(std::string_view value);

/// The random bytes that a response echoes.
using Token = std::array<std::uint8_t, 20>;
/// The token of a store says whether it hands a copy over, which plain nodes need not know.
[[nodiscard]] Token as_hand_over(Token token) noexcept;
[[nodiscard]] inline bool is_hand_over(const Token& token) noexcept { return as_hand_over(token) == token; }
/// That of a find_node or find_value says whether the asker takes contacts of both IPv4 and IPv6, as `want` in BEP 32.
[[nodiscard]] Token as_dual_stack(Token token) noexcept;
[[nodiscard]] inline bool is_dual_stack(const Token& token) noexcept { return as_dual_stack(token) == token; }

enum class Method : std::uint8_t { ping, store, find_node, find_value, stun };

struct Request {
  Token token{};
  Method method = Method::ping;
  Id sender{};  ///< not for stun
  Id key{};     ///< for store, find_node and find_value
  std::string_view value;
};

struct Response {
  enum class Kind : std::uint8_t { id, stored, contacts, value };

  Token token{};
  Kind kind = Kind::id;
  Id id{};
  std::optional<Seconds> clock;  ///< the sender's wall clock, if it follows the id
  bool stored = false;
  std::vector<Contact> contacts;  ///< at most kReplicas; unusable ones, which plain nodes pass on, are left out
  std::string_view value;         ///< empty if it is of a type that no node may store

  [[nodiscard]] bool answers(Method method) const noexcept;
};

/// std::monostate for a malformed datagram. Other bytes after the message are ignored. Values point into `datagram`.
[[nodiscard]] std::variant<std::monostate, Request, Response> parse_datagram(std::string_view datagram);
/// From the beginning of a request.
[[nodiscard]] std::optional<Token> request_token(std::string_view datagram);

[[nodiscard]] std::string write_request(const Request& request);
[[nodiscard]] std::string write_id(const Token& token, const Id& id, std::optional<Seconds> clock = {});
[[nodiscard]] std::string write_stored(const Token& token, bool stored);
[[nodiscard]] std::string write_contacts(const Token& token, std::span<const Contact> contacts);
[[nodiscard]] std::string write_value(const Token& token, std::string_view value);
[[nodiscard]] std::string write_endpoint(const Token& token, const Endpoint& endpoint);

}  // namespace peercore::dht
