#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "peercore/base/result.hpp"
#include "peercore/link/link.hpp"
#include "peercore/net/loop_driver.hpp"
#include "peercore/net/stream.hpp"
#include "peercore/node/config.hpp"
#include "peercore/node/counters.hpp"

namespace peercore::node {

class Peer;

/// A byte stream and the link over it, kept going by one loop: what comes is given to the link, what the link has to
/// say is written, at the times it asks for.
///
/// Thread safety: none; the loop's thread. Ownership: the owner's, which destroys it when told `on_closed`.
class Connection final : private net::Poller::Handler, private net::TimerHeap::Handler, private link::Link::Observer {
 public:
  /// Whose connection it is. What it is told of the link is as `link::Link::Observer` has it.
  class Owner {
   public:
    virtual link::Session* on_peer(Connection& connection, const crypto::LinkPeer& peer) = 0;
    virtual void on_open(Connection& connection, bool restarted) = 0;
    virtual void on_message(Connection& connection, const link::Message& message) = 0;
    virtual void on_acknowledged(Connection& connection, link::Place up_to) = 0;
    /// No message goes over it any more. It may have to say something yet: `flush`.
    virtual void on_leaving(Connection& connection, link::Reason reason) = 0;
    /// It has ended; destroy it now. Called once, never during a call of the owner's own.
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
    soon,            ///< it may be put off
    now,             ///< at the end of this turn of the loop
    after_handlers,  ///< not before what has come was acted upon: whatever is written acknowledges it
  };

  /// What all connections of a node have in common. Outlives them.
  struct Shared {
    net::LoopDriver& loop;
    link::Commons& commons;
    Owner& owner;
    const Config& config;
    Counters& counters;
    std::array<char, std::size_t{64} << 10U> received{};
  };

  Connection(Shared& shared, std::uint64_t number, std::unique_ptr<net::Stream> stream, link::Link::Options options);
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;
  ~Connection() override;

  /// Writes what the link has to say, as far as the stream takes it; the rest follows by itself. To be called after the
  /// constructor and after anything was sent. May end with `on_closed`.
  void flush();
  /// In place of `flush` where nobody is in a hurry: true if what is to be said waits for the peer's next word, or for
  /// `kLongestDelay`, to go with what comes up meanwhile.
  [[nodiscard]] bool put_off();
  /// To be called when something has come, so that a link is measured as soon as it is used. While it opens, the other
  /// side has more to do than to answer.
  void ping_once() noexcept {
    if (!std::exchange(pinged_, true)) {
      link_.ping(shared_.loop.now());
    }
  }
  /// As `link::Link::leave`; then `flush`.
  void leave(link::Reason reason);

  [[nodiscard]] std::uint64_t number() const noexcept { return number_; }
  [[nodiscard]] const link::Link& link() const noexcept { return link_; }
  /// Why it ended, for who waited for it to open.
  [[nodiscard]] Error error() const;

  // The owner's own notes.
  Peer* peer = nullptr;           ///< as soon as it is known
  Flush flush_due = Flush::none;  ///< the greatest that was asked for since the last one
  std::string refusal;            ///< why `on_peer` gave no session
  bool dialled = false;           ///< by this node
  std::string relay;              ///< that it was dialled over; empty: none
  std::string source;             ///< of one that came: who counts as one (`source_of`); empty: not counted

 private:
  /// Reads, and writes, in one turn of the loop at most: others want their turn too.
  static constexpr int kMostReads = 8;
  static constexpr int kMostWrites = 16;
  /// For the other side to read the last words and close, before the connection is cut.
  static constexpr Seconds kLastWords{1.0};
  static constexpr Seconds kLongestDelay{200e-6};

  void on_ready(std::uint32_t events) override;
  void on_timer(net::Timer timer, std::uint64_t tag) override;

  link::Session* on_peer(link::Link& link, const crypto::LinkPeer& peer) override;
  void on_open(link::Link& link, bool restarted) override;
  void on_message(link::Link& link, const link::Message& message) override;
  void on_acknowledged(link::Link& link, link::Place up_to) override;
  void on_leaving(link::Link& link, link::Reason reason) override;

  [[nodiscard]] bool awaits_handlers() const noexcept { return flush_due == Flush::after_handlers; }
  void read();
  void write();
  [[nodiscard]] std::optional<std::size_t> write_in_place();
  void settle();
  void note_use(bool in_use) noexcept;
  /// Whether either side waits for something that goes over the link.
  [[nodiscard]] bool has_work() const noexcept;
  [[nodiscard]] bool idles() const noexcept { return link_.open() && !leaving_ && !has_work(); }
  [[nodiscard]] Seconds next_time() const noexcept;
  void wake_by(Seconds time);

  Shared& shared_;
  const std::uint64_t number_;
  std::unique_ptr<net::Stream> stream_;
  link::Link link_;
  net::Timer timer_;
  Seconds timer_at_ = Seconds::max();
  Seconds cut_at_ = Seconds::max();  ///< once the link has ended
  bool blocked_ = false;             ///< the stream takes no more for now
  bool gone_ = false;                ///< the stream has ended or failed
  bool leaving_ = false;
  bool pinged_ = false;
  bool in_use_ = false;  ///< as it was counted last
  bool was_used_ = false;
  bool said_all_ = false;
  std::string reason_;  ///< the stream's
};

}  // namespace peercore::node
