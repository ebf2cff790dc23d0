#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/onion/circuit_end.hpp"

namespace peercore::onion {

/// What goes over a circuit as its ends see it: a row of frames, each a number and a body (docs/onion.md), cut into
/// cells at one end and put together at the other. Not thread-safe, move-only.
class CircuitStream {
 public:
  struct Frame {
    std::uint64_t number = 0;
    std::string_view body;
  };

  /// `longest_body`: a frame that says it is longer ends the circuit.
  CircuitStream(CircuitEnd end, std::size_t longest_body) : end_(std::move(end)), longest_body_(longest_body) {}

  /// Notes a frame, which goes with the next `cut`.
  void write(const Frame& frame);
  /// Bytes of those that wait for it.
  [[nodiscard]] std::size_t waiting() const noexcept { return unsent_.size() - cut_; }
  /// Bytes that came and are no whole frame yet.
  [[nodiscard]] std::size_t unfinished() const noexcept { return received_.size() - taken_; }
  /// The next cell, `kCellBytes`, of what waits. Errors as `CircuitEnd::write`.
  [[nodiscard]] Result<void> cut(CircuitId id, char* cell);

  /// Takes a cell, which is changed, and returns the frames that it completes: valid until the next call.
  /// Errc::link_protocol when the cell is not the next one, or what is in it is none of this; the circuit is of no use
  /// then.
  [[nodiscard]] Result<std::vector<Frame>> read(char* cell);

 private:
  CircuitEnd end_;
  std::size_t longest_body_;
  std::string unsent_;
  std::size_t cut_ = 0;  ///< how much of it has gone
  std::string received_;
  std::size_t taken_ = 0;  ///< how much of it earlier frames were
};

}  // namespace peercore::onion
