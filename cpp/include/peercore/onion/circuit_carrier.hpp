#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "peercore/link/message.hpp"
#include "peercore/onion/circuit_stream.hpp"
#include "peercore/onion/circuit_table.hpp"

namespace peercore::onion {

/// Type of the messages that carry a cell, or the id of a circuit that has ended.
inline constexpr std::string_view kCellType = "peercore.cell";

class CircuitCarrier;

/// A circuit that ends at this node: the frames sent and received over the link to one neighbour.
///
/// Frames written between two flushes share cells. Not thread-safe.
class CircuitLine {
 public:
  using OnResponse = std::function<void(std::string_view body)>;

  /// Bytes that may wait for the neighbour.
  static constexpr std::size_t kMaxUnsentBytes = std::size_t{16} << 20U;

  CircuitLine(CircuitCarrier& carrier, std::string neighbour, CircuitId id, CircuitStream stream);

  [[nodiscard]] const std::string& neighbour() const noexcept { return neighbour_; }
  [[nodiscard]] CircuitId id() const noexcept { return id_; }
  /// When the last cell arrived, or else when the line was made.
  [[nodiscard]] Seconds heard() const noexcept { return heard_; }

  /// Errc::link_queue_full beyond `kMaxUnsentBytes`. Does nothing after `close`.
  [[nodiscard]] Result<void> write(const CircuitStream::Frame& frame);
  /// As `write`; the frame that comes back with the same number goes to `on_response`. Numbers must increase.
  [[nodiscard]] Result<void> request(const CircuitStream::Frame& frame, OnResponse on_response);
  /// Stops waiting for a response. False if the request has not left this node: `close` then withdraws it.
  [[nodiscard]] bool forget(std::uint64_t number);
  /// Stops sending and receiving, and withdraws the cells of requests that still wait for the link.
  void close();

 private:
  friend CircuitCarrier;

  struct SentCell {
    link::Place place;
    std::uint64_t completes;  ///< the last request that is wholly in this cell or earlier ones; 0: unknown
  };

  /// False when the link has no room for everything. Errors as `Host::send`, and those of the ciphers.
  [[nodiscard]] Result<bool> flush();

  CircuitCarrier* carrier_;  ///< null after `close`
  std::string neighbour_;
  CircuitId id_;
  CircuitStream stream_;
  std::string cell_;  ///< encrypted, but the link had no room: a cell cannot be skipped
  std::unordered_map<std::uint64_t, OnResponse> requests_;
  std::vector<SentCell> unacknowledged_;
  std::uint64_t last_requested_ = 0;
  std::uint64_t last_acknowledged_ = 0;  ///< the last request that the neighbour has received
  Seconds heard_;
  bool flush_due_ = false;
  bool is_client_ = false;    ///< this node sends requests over it
  std::size_t buffered_ = 0;  ///< its share of `CircuitCarrier::buffered_`
};

/// Handles the cells that arrive at a node: forwards those of circuits that it relays, and reads those that end here.
///
/// A cell cannot be skipped, so when the next node takes no more the circuit ends and both sides are told. Any peer may
/// leave half a frame in many circuits, or read no responses: beyond `kMaxBufferedBytes` the circuits that were silent
/// for longest are dropped. Not thread-safe.
class CircuitCarrier {
 public:
  static constexpr std::size_t kMaxCircuits = 20'000;
  static constexpr std::size_t kMaxBufferedBytes = std::size_t{32} << 20U;

  /// The node's links and clock, and the receiver of frames. Outlives the carrier.
  class Host {
   public:
    /// Queues a message of `kCellType` with a CBOR payload. Errc::link_queue_full if it may succeed later.
    [[nodiscard]] virtual Result<link::Place> send(const std::string& to, std::string_view payload) = 0;
    /// The `link::Place::end` up to which the peer has acknowledged cells.
    [[nodiscard]] virtual std::uint64_t acknowledged(const std::string& peer) = 0;
    /// As the methods of `link::Session`.
    [[nodiscard]] virtual bool was_transmitted(const std::string& peer, const link::Place& place) = 0;
    virtual void withdraw(const std::string& peer, const link::Place& place) = 0;
    [[nodiscard]] virtual Seconds now() = 0;
    /// Asks for a call of `flush`.
    virtual void want_flush() = 0;
    /// A frame that is no response; null when the circuit has broken and is about to be closed.
    virtual void on_frame(const CircuitLine& line, const CircuitStream::Frame* frame) = 0;

   protected:
    Host() = default;
    Host(const Host&) = default;
    Host& operator=(const Host&) = default;
    ~Host() = default;
  };

  CircuitCarrier(Host& host, const crypto::HashKey& hash_key)
      : host_(host), table_(hash_key, kMaxCircuits), lines_(16, CircuitIdHash{hash_key}) {}
  CircuitCarrier(const CircuitCarrier&) = delete;
  CircuitCarrier& operator=(const CircuitCarrier&) = delete;
  ~CircuitCarrier() { close(); }

  /// The circuits that this node relays.
  [[nodiscard]] CircuitTable& table() noexcept { return table_; }
  [[nodiscard]] std::uint64_t cells_forwarded() const noexcept { return cells_forwarded_; }

  /// Makes this node the end of a circuit. Null when the id is in use.
  [[nodiscard]] std::shared_ptr<CircuitLine> add_line(std::string neighbour, CircuitId id, CircuitStream stream);
  /// False when the message is no cell of a circuit that `from` has here.
  [[nodiscard]] bool on_message(std::string_view from, const link::Message& message);
  /// The same for a bare cell.
  [[nodiscard]] bool on_cell(std::string_view from, std::string_view cell);
  /// Sends what was written, as far as the links have room.
  void flush();
  [[nodiscard]] bool has_unsent() const noexcept { return !unsent_.empty(); }
  /// Closes every line and forgets every key.
  void close();

 private:
  friend CircuitLine;

  [[nodiscard]] bool receive(std::string_view from, char* cell);
  void end_relayed(std::string_view from, CircuitId id);
  void drop(CircuitLine& line);
  /// Updates the count of buffered bytes and enforces its limit, which may close `line`.
  void recount(CircuitLine& line);

  Host& host_;
  CircuitTable table_;
  std::unordered_map<CircuitId, std::shared_ptr<CircuitLine>, CircuitIdHash> lines_;
  std::vector<std::shared_ptr<CircuitLine>> unsent_;
  std::size_t buffered_ = 0;  ///< bytes that peers make the lines keep
  std::string payload_;       ///< reused for every cell
  std::uint64_t cells_forwarded_ = 0;
};

}  // namespace peercore::onion
