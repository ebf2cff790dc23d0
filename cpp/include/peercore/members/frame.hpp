#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/members/state.hpp"

namespace peercore::members {

/// docs/internals/formats/members.md says what each means.
enum class Kind : std::uint8_t { hello = 1, welcome, bye, spare, ping, ack, ask, vouch, news, want, digests };

/// A frame is a sequence of items. Each kind uses only some of the fields.
struct Item {
  Kind kind{};
  std::uint32_t number = 0;  ///< hello, ping, ack
  Id id{};                   ///< ask, vouch, news, want
  State state{};             ///< news
  std::string_view bytes{};  ///< news: a record or nothing; digests
  std::uint32_t serial = 0;  ///< ping, ack
};

void append(std::string& frame, const Item& item);

/// Returns nothing if the frame is malformed or too large. Items of unknown kinds are skipped. The items view `frame`.
[[nodiscard]] std::optional<std::vector<Item>> parse(std::string_view frame);

/// A sender begins a new frame once one has this size.
inline constexpr std::size_t kFullFrameBytes = std::size_t{32} << 10U;

}  // namespace peercore::members
