#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "peercore/crdt/entry.hpp"

namespace peercore::crdt {

/// How two vector clocks stand to each other.
enum class Causality : std::uint8_t { before, equal, after, concurrent };

/// `before`: everything that `a` has seen, `b` has seen too, and more.
[[nodiscard]] Causality compare(const ClockView& a, const ClockView& b) noexcept;

/// The bytes of `clock` with `node`'s count at `count`. Zero takes the node out.
[[nodiscard]] std::string with_count(const ClockView& clock, std::string_view node, std::int64_t count);

}  // namespace peercore::crdt
