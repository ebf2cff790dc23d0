#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/onion/circuit_end.hpp"

namespace peercore::onion {

/// A circuit as its ends see it: a sequence of frames, each a number and a body (docs/internals/formats/onion.md), cut
/// into cells at one end and put together at the other. Not thread-safe, move-only.
class CircuitStream {
 public:
  struct Frame {
    std::uint64_t number = 0;
    std::string_view body;
  };

  /// `max_body`: a frame that declares a longer one ends the circuit.
  CircuitStream(CircuitEnd end, std::size_t max_body) : end_(std::move(end)), max_body_(max_body) {}

  /// Queues a frame for the next `cut`.
  void write(const Frame& frame);
  /// Bytes of queued frames.
  [[nodiscard]] std::size_t waiting() const noexcept { return unsent_.size() - cut_; }
  /// Bytes of an incomplete received frame.
  [[nodiscard]] std::size_t unfinished() const noexcept { return received_.size() - taken_; }
  /// The next cell, `kCellBytes`, of what waits. Errors as `CircuitEnd::write`.
  [[nodiscard]] Result<void> cut(CircuitId id, char* cell);

  /// Takes a cell, which is changed, and returns the frames that it completes: valid until the next call.
  /// Errc::link_protocol when the cell is not the next one, or is malformed; the circuit is broken then.
  [[nodiscard]] Result<std::vector<Frame>> read(char* cell);

 private:
  CircuitEnd end_;
  std::size_t max_body_;
  std::string unsent_;
  std::size_t cut_ = 0;  ///< how much of it has gone
  std::string received_;
  std::size_t taken_ = 0;  ///< how much of it earlier frames were
};

}  // namespace peercore::onion
