#pragma once

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "peercore/base/result.hpp"
#include "peercore/link/link.hpp"
#include "peercore/net/byte_stream.hpp"
#include "peercore/net/scheduler.hpp"
#include "peercore/node/config.hpp"
#include "peercore/node/counters.hpp"
#include "peercore/node/shaping.hpp"

namespace peercore::node {

class Peer;

/// Drives one link over one byte stream: reads, writes and timers. Not thread-safe. The owner destroys it in
/// `on_closed`.
class Connection final : private net::ByteStream::Watcher,
                         private net::TimerHeap::Handler,
                         private link::Link::Observer {
 public:
  /// The callbacks mirror `link::Link::Observer`.
  class Owner : public Shaping::Observer {
   public:
    virtual link::Session* on_peer(Connection& connection, const crypto::LinkPeer& peer) = 0;
    virtual void on_open(Connection& connection, bool restarted) = 0;
    virtual void on_message(Connection& connection, const link::Message& message) = 0;
    virtual void on_acknowledged(Connection& connection, link::Place up_to) = 0;
    /// It takes no new messages, but may need a `flush`.
    virtual void on_leaving(Connection& connection, link::Reason reason) = 0;
    /// `Peer::congestion` has a new level.
    virtual void on_congestion(Peer& peer) = 0;
    /// See `Origin::shows_first_byte`. True if the stream is no link, and the owner has destroyed the connection.
    virtual bool on_first_byte(Connection& connection, char byte) = 0;
    /// Destroy the connection now. Called once.
    virtual void on_closed(Connection& connection) = 0;

   protected:
    Owner() = default;
    Owner(const Owner&) = default;
    Owner& operator=(const Owner&) = default;
    ~Owner() = default;
  };

  /// When `flush` is to be called.
  enum class Flush : std::uint8_t {
    none,
    soon,            ///< may be deferred
    now,             ///< at the end of this loop iteration
    after_handlers,  ///< only after the handlers ran: every write acknowledges
  };

  /// What all connections of a node have in common. Outlives them.
  struct Shared {
    net::Scheduler& scheduler;
    link::Context& context;
    Owner& owner;
    const Config& config;
    Counters& counters;
    Shaping shaping{scheduler, context.limit(), owner};
    std::array<char, std::size_t{64} << 10U> received{};
  };

  /// How the connection came about. It is fixed when the connection is dialled or accepted.
  struct Origin {
    bool dialled = false;           ///< by this node
    std::string relay{};            ///< the relay that it was dialled through, or empty
    std::string source{};           ///< of an accepted connection; empty: no per-source limit
    bool shows_first_byte = false;  ///< to the owner, before the link gets it
  };

  Connection(Shared& shared, std::uint64_t number, std::unique_ptr<net::ByteStream> stream, link::Link::Options options,
             Origin origin);
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;
  ~Connection() override;

  /// Writes the link's output; what does not fit follows automatically. Call it after construction and after sending.
  /// May end in `on_closed`.
  void flush();
  /// Instead of `flush`: true if the output is held for coalescing, until the peer sends or `kMaxFlushDelay` passes.
  [[nodiscard]] bool defer_flush();
  /// Measures the round trip on first use. Measuring at opening would include the peer's setup work.
  void ping_once() noexcept {
    if (!std::exchange(pinged_, true)) {
      link_.ping(shared_.scheduler.now());
    }
  }
  /// As `link::Link::leave`; then `flush`.
  void leave(link::Reason reason);
  /// For `Owner::on_first_byte`. The connection can only be destroyed afterwards.
  [[nodiscard]] std::unique_ptr<net::ByteStream> take_stream() noexcept;

  [[nodiscard]] std::uint64_t number() const noexcept { return number_; }
  [[nodiscard]] const link::Link& link() const noexcept { return link_; }
  /// Why it failed to open.
  [[nodiscard]] Error error() const;
  [[nodiscard]] const Origin& origin() const noexcept { return origin_; }

  // -- Whose connection it is
  //
  // State         `peer()`  `is_refused()`  Next
  // unidentified  null      false           `admit` or `refuse`, in `Owner::on_peer`
  // admitted      set       false           `refuse`, if the owner disconnects the peer
  // refused       null      true            none

  [[nodiscard]] Peer* peer() const noexcept { return peer_; }
  [[nodiscard]] bool is_refused() const noexcept { return !refusal_.empty(); }
  void admit(Peer& peer) noexcept { peer_ = &peer; }
  /// `reason` becomes part of `error`, and must not be empty.
  void refuse(std::string reason) noexcept {
    peer_ = nullptr;
    refusal_ = std::move(reason);
  }
  /// Whether the relay that it was dialled through has reported that the peer is gone.
  [[nodiscard]] bool peer_is_gone() const noexcept { return peer_is_gone_; }
  void record_peer_gone() noexcept { peer_is_gone_ = true; }

  // -- Flushes that the owner postpones

  /// Keeps the strongest request. True for the first since `take_flush_request`.
  [[nodiscard]] bool request_flush(Flush when) noexcept {
    const bool is_first = flush_due_ == Flush::none;
    flush_due_ = std::max(flush_due_, when);
    return is_first;
  }
  [[nodiscard]] Flush take_flush_request() noexcept { return std::exchange(flush_due_, Flush::none); }
  /// While true, `flush` writes nothing.
  [[nodiscard]] bool awaits_handlers() const noexcept { return flush_due_ == Flush::after_handlers; }

 private:
  enum class StreamState : std::uint8_t {
    open,
    half_closed,  ///< The link has ended and its output is written. Input is discarded until the peer closes.
    ended,        ///< Closed, failed or past `close_at_`. `Owner::on_closed` follows once the handlers have run.
  };

  /// Per loop iteration, for fairness.
  static constexpr int kMaxReads = 8;
  static constexpr int kMaxWrites = 16;
  /// How long the peer gets to read the last frames and close.
  static constexpr Seconds kCloseTimeout{1.0};
  static constexpr Seconds kMaxFlushDelay{200e-6};
  /// How often congestion is assessed while messages wait.
  static constexpr Seconds kAssessInterval{0.1};

  void on_ready(bool hung_up) override;
  void on_timer(net::Timer timer, std::uint64_t tag) override;

  link::Session* on_peer(link::Link& link, const crypto::LinkPeer& peer) override;
  void on_open(link::Link& link, bool restarted) override;
  void on_message(link::Link& link, const link::Message& message) override;
  void on_acknowledged(link::Link& link, link::Place up_to) override;
  void on_leaving(link::Link& link, link::Reason reason) override;
  void on_turn(link::Link& /*link*/) override { flush(); }

  void read();
  void write();
  [[nodiscard]] std::optional<std::size_t> write_in_place();
  void rearm_or_close();
  void assess_congestion(Seconds now);
  void end_congestion();
  void count_use(bool in_use) noexcept;
  /// Whether an acknowledgement or a response is outstanding on either side.
  [[nodiscard]] bool has_work() const noexcept;
  [[nodiscard]] bool idles() const noexcept { return link_.open() && !leaving_ && !has_work(); }
  [[nodiscard]] Seconds next_time() const noexcept;
  void wake_by(Seconds time);

  Shared& shared_;
  const std::uint64_t number_;
  const Origin origin_;
  Peer* peer_ = nullptr;
  std::string refusal_;
  Flush flush_due_ = Flush::none;
  bool awaits_first_byte_ = origin_.shows_first_byte;
  bool peer_is_gone_ = false;
  std::unique_ptr<net::ByteStream> stream_;
  link::Link link_;
  net::Timer timer_;
  Seconds timer_at_ = Seconds::max();
  Seconds assess_at_ = Seconds::max();
  Seconds close_at_ = Seconds::max();  ///< once the link has ended
  bool blocked_ = false;               ///< the stream is not writable
  StreamState stream_state_ = StreamState::open;
  bool leaving_ = false;
  bool pinged_ = false;
  bool in_use_ = false;  ///< as last counted
  bool was_used_ = false;
  std::string reason_;  ///< the stream's
};

}  // namespace peercore::node
