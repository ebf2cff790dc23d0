#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

namespace peercore::wire::cbor {

/// Why bytes cannot be decoded.
enum class Flaw : std::uint8_t {
  none,            ///< no flaw of the bytes: what makes the objects has failed, and knows why
  truncated,       ///< they end too early, or a length claims more than there is
  trailing,        ///< more follows behind the one item
  reserved,        ///< a first byte that RFC 8949 gives no meaning
  indefinite,      ///< an indefinite length, which deterministic encoding does not have
  too_deep,        ///< more than `Limits::depth` containers inside each other
  too_many,        ///< more than `Limits::items`
  not_utf8,        ///< text that is not valid UTF-8
  key_twice,       ///< two equal keys in a map, or two equal items in a set
  keys_collide,    ///< many keys of a map, or items of a set, with one hash
  key_unhashable,  ///< a map as a key or in a set
  unknown_simple,  ///< a simple value other than false, true and null
  unknown_tag,     ///< a tag that means nothing here
  wrong_content,   ///< a tag before an item that it does not belong to
  wrong_time,      ///< an invalid date and time, or outside the years 1 to 9999
};

/// The first flaw found, and where.
struct Finding {
  Flaw flaw = Flaw::none;
  std::size_t at = 0;        ///< the byte that begins the item in question
  std::uint64_t number = 0;  ///< of the tag or simple value

  /// For people: "byte 12: the text is not valid UTF-8".
  [[nodiscard]] std::string message() const;
};

/// Bounds on what bytes of a peer may ask for.
struct Limits {
  /// Containers and tags inside each other. Each costs less than a kilobyte of stack, also when writing.
  std::size_t depth = 256;
  /// Items in all arrays, maps (two a pair) and sets. An empty container is a byte on the wire and 64 in memory: this
  /// many are a gigabyte.
  std::size_t items = std::size_t{1} << 24U;
};

}  // namespace peercore::wire::cbor
