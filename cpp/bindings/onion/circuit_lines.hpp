#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "base/loop_io.hpp"
#include "peercore/node/node.hpp"
#include "peercore/onion/circuit_stream.hpp"
#include "peercore/onion/circuit_table.hpp"

namespace peercore::bindings {

/// Type of the messages that carry a cell, or the id of a circuit that is over.
inline constexpr std::string_view kCellType = "peercore.cell";
/// What CBOR puts before a byte string of a cell's size.
inline constexpr std::string_view kCellHead("\x59\x04\x00", 3);
static_assert(onion::kCellBytes == 0x400);

/// Sends a cell, or the id of a circuit that is over; it goes at the next `node::Node::flush`. `payload`: as CBOR.
/// Errors as `node::Node::send`, Errc::invalid_argument for an unknown peer.
[[nodiscard]] Result<link::Place> send_cell(node::Node& node, const std::string& to, std::string_view payload);

class CircuitLines;

/// A circuit that ends at this node: the frames that go and come over the link to one neighbour.
///
/// What is written in a turn of the loop shares cells. The answer to a question completes the future that waits for it;
/// all other frames are news of `CircuitLines`. Thread safety: the GIL, on the loop's thread.
class CircuitLine {
 public:
  /// Bytes that may wait for the neighbour.
  static constexpr std::size_t kMostWaiting = std::size_t{16} << 20U;

  CircuitLine(CircuitLines& home, std::string neighbour, onion::CircuitId id, onion::CircuitStream stream);
  CircuitLine(const CircuitLine&) = delete;
  CircuitLine& operator=(const CircuitLine&) = delete;
  ~CircuitLine() = default;

  [[nodiscard]] const std::string& neighbour() const noexcept { return neighbour_; }
  [[nodiscard]] onion::CircuitId id() const noexcept { return id_; }
  /// When the last cell came, or when this was made; on the clock of asyncio's loops, a few milliseconds behind.
  [[nodiscard]] Seconds heard() const noexcept { return heard_; }

  /// False when too much waits already. Does nothing after `close`.
  [[nodiscard]] bool write(const onion::CircuitStream::Frame& frame);
  /// The same for a question: a frame of its number will complete `answer`, a LoopFuture, with its body.
  [[nodiscard]] bool ask(const onion::CircuitStream::Frame& frame, PyObject* answer);
  /// Nobody waits for the answer any more. False if the question has not left this node: `close` keeps it from leaving.
  [[nodiscard]] bool forget(std::uint64_t number);
  /// Nothing goes or comes any more, not even the cells of questions that wait for the link.
  void close();

 private:
  friend CircuitLines;

  /// A cell of a line that asks. `completes`: the last question that is wholly in it or in those before; 0: unknown.
  struct SentCell {
    link::Place place;
    std::uint64_t completes;
  };

  /// Null when the node does not know the neighbour any more.
  [[nodiscard]] link::Session* session() const noexcept;
  /// False when there is no room for all that waits. Errors as `send_cell`, and those of the ciphers.
  [[nodiscard]] Result<bool> flush(node::Node& node);

  CircuitLines* home_;  ///< null after `close`
  std::string neighbour_;
  onion::CircuitId id_;
  onion::CircuitStream stream_;
  std::string cell_;  ///< that the neighbour has no room for: it cannot be left out
  std::unordered_map<std::uint64_t, Ref> questions_;
  node::Node* node_ = nullptr;  ///< to which the cells were given
  std::vector<SentCell> unacknowledged_;
  std::uint64_t last_asked_ = 0;         ///< questions are asked in the order of their numbers
  std::uint64_t last_acknowledged_ = 0;  ///< question that the neighbour has taken
  Seconds heard_;
  bool unsent_ = false;   ///< `CircuitLines` will flush it
  bool asks_ = false;     ///< this node does, over it
  std::size_t held_ = 0;  ///< bytes that others have it hold, as `CircuitLines` has counted them
};

/// The circuits that end at a node. Thread safety as above.
///
/// Anybody may open some and leave half of a message in each, or ask much and read nothing. When all of them together
/// hold too much, those that were silent for longest are given up.
class CircuitLines {
 public:
  static constexpr std::size_t kMostHeld = std::size_t{32} << 20U;

  CircuitLines(LoopIo& driver, const crypto::HashKey& hash_key)
      : driver_(driver), lines_(16, onion::CircuitIdHash{hash_key}) {}
  CircuitLines(const CircuitLines&) = delete;
  CircuitLines& operator=(const CircuitLines&) = delete;
  ~CircuitLines() { close(); }

  /// Null when the id is in use.
  [[nodiscard]] std::shared_ptr<CircuitLine> add(std::string neighbour, onion::CircuitId id,
                                                 onion::CircuitStream stream);
  /// Takes a cell, which is changed. False when `from` has no such circuit here.
  [[nodiscard]] bool take(std::string_view from, char* cell);
  /// Sends what was written, as far as there is room.
  void flush(node::Node& node);
  [[nodiscard]] bool has_unsent() const noexcept { return !unsent_.empty(); }

  /// What came since the last call: a list of (neighbour, id, number, body). The body is None when the circuit is of no
  /// use any more. Null when there is nothing.
  [[nodiscard]] Ref take_news() noexcept { return std::move(news_); }
  /// Closes all of them.
  void close();

 private:
  friend CircuitLine;

  void want_flush(CircuitLine& line);
  void give_up(CircuitLine& line);
  /// Counts anew what a circuit holds, and makes room. It may be over after that.
  void weigh(CircuitLine& line);
  void make_room();
  void tell(const CircuitLine& line, std::uint64_t number, PyObject* body);

  LoopIo& driver_;
  std::unordered_map<onion::CircuitId, std::shared_ptr<CircuitLine>, onion::CircuitIdHash> lines_;
  std::vector<std::shared_ptr<CircuitLine>> unsent_;
  std::size_t held_ = 0;  ///< by all of them
  Ref news_;
};

}  // namespace peercore::bindings
