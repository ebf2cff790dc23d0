#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "onion/circuit_lines.hpp"
#include "peercore/node/node.hpp"
#include "peercore/onion/circuit_table.hpp"

namespace peercore::bindings {

/// Takes the cells that come to a node, without Python: those of circuits that lead over it go on, the others are for
/// the circuits that end here.
///
/// A cell cannot be left out. When the next node takes no more, the circuit is over and both sides are told. Thread
/// safety: the GIL, on the loop's thread.
class CircuitCarrier {
 public:
  static constexpr std::size_t kMaxCircuits = 20'000;

  CircuitCarrier(LoopIo& driver, const crypto::HashKey& hash_key)
      : table_(hash_key, kMaxCircuits), lines_(driver, hash_key) {}

  [[nodiscard]] onion::CircuitTable& table() noexcept { return table_; }
  [[nodiscard]] CircuitLines& lines() noexcept { return lines_; }
  /// Cells that went on.
  [[nodiscard]] std::uint64_t carried() const noexcept { return carried_; }

  /// False when the message is no cell of such a circuit. What is sent goes at the next `node::Node::flush`.
  [[nodiscard]] bool take(node::Node& node, const node::Peer& from, const link::Message& message);
  /// The same of a cell alone.
  [[nodiscard]] bool pass(node::Node& node, std::string_view from, std::string_view cell);

 private:
  void end(node::Node& node, std::string_view from, onion::CircuitId id);

  onion::CircuitTable table_;
  CircuitLines lines_;
  std::string payload_;
  std::uint64_t carried_ = 0;
};

}  // namespace peercore::bindings
