#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/pool/linked_arena.hpp"

namespace peercore::pool {

/// How many connections one peer may have. Defaults are v1.2's.
struct SlotLimits {
  /// Connections at once, in use, idle or being closed. 0: no limit, as aiohttp has it.
  std::size_t max_connections = 10;
  /// Connections that may stay idle for longer than `PeerSlots::kSurplusGrace`; 0 keeps none at all.
  std::size_t max_keepalive = 5;
  /// How long an idle connection is kept.
  Seconds keepalive_timeout{30.0};
};

/// Why a connection was closed.
enum class Eviction {
  /// More than `max_keepalive` were idle, or too many of all peers together.
  idle_limit,
  /// Idle for too long.
  expired,
  /// `retire`, or over the limit after `reconfigure`.
  retired,
  /// Its response left it unusable, or the peer asked to close it.
  not_reusable,
  /// It was closed, or received unsolicited bytes, while idle.
  stale,
  /// It broke while in use, or could not be opened.
  failed,
};
inline constexpr std::size_t kEvictions = 6;

/// The connections of one peer and their wait queue: acquire → use → release → evict. It holds no socket,
/// says what to do with each connection, and takes the time as an argument. Not thread-safe.
///
/// First come, first served: no request overtakes a waiter. The one released last is used first,
/// so that the others can expire. Everything is O(1) but `expire`, `reconfigure` and `retire`, which look at all.
///
/// Invariant: there is no waiter while an unexpired connection is idle or one more may be opened.
class PeerSlots {
 public:
  /// Never 0, never given twice. `index_of` is a small number for arrays of the caller's own.
  using ConnectionId = std::uint64_t;
  using WaiterId = std::uint64_t;
  static constexpr Seconds kForever{std::numeric_limits<double>::infinity()};
  /// How long idle connections beyond `max_keepalive` stay open. A busy pool has many idle ones between two requests
  /// or two bursts, and would reconnect all the time without it.
  static constexpr Seconds kSurplusGrace{2.0};

  [[nodiscard]] static std::uint32_t index_of(std::uint64_t id) noexcept { return static_cast<std::uint32_t>(id); }

  struct Acquired {
    enum class Kind {
      reuse,  ///< `connection` was idle and is the caller's now
      open,   ///< open a connection; it is `connection` from now on
      wait,   ///< `waiter` will be given one
    };
    Kind kind;
    ConnectionId connection = 0;
    WaiterId waiter = 0;
  };

  /// A waiter leaves the queue with a connection, as if it had acquired it.
  struct Grant {
    WaiterId waiter = 0;
    ConnectionId connection = 0;
    /// The connection is to be opened.
    bool open = false;
  };

  struct Released {
    enum class Kind {
      handed,  ///< to `grant`
      kept,    ///< idle from now on; watch it for bytes and its end, and call `closed` when they come
      close,   ///< close it and call `closed`
    };
    Kind kind;
    Grant grant;
  };

  struct Changes {
    /// To be closed; call `closed` for each.
    std::vector<ConnectionId> close;
    std::vector<Grant> grants;
  };

  struct Counters {
    std::uint64_t opened = 0;
    std::uint64_t reused = 0;
    /// Callers that had to wait.
    std::uint64_t waited = 0;
    std::array<std::uint64_t, kEvictions> evicted{};

    Counters& operator+=(const Counters& other) noexcept;
  };

  explicit PeerSlots(const SlotLimits& limits = {}) noexcept : limits_(limits) {}

  /// A connection for one request. An expired one is never handed out, but occupies its slot until `expire`.
  [[nodiscard]] Acquired acquire(Seconds now);

  /// As `acquire`, but it takes an idle connection only when no more may be opened: a placeholder would close it.
  [[nodiscard]] Acquired acquire_placeholder(Seconds now);

  /// The user of a connection is done with it. `reusable`: the whole response was read and both sides keep it open.
  /// `keep_for`: how long the peer will keep it, from its `Keep-Alive` field.
  [[nodiscard]] Released released(ConnectionId id, bool reusable, Seconds now, Seconds keep_for = kForever);

  /// A connection is gone: in use it broke or could not be opened, idle it ended, or it was to be closed. A waiter
  /// may open a new one then. Nothing for an id that is gone already.
  [[nodiscard]] std::optional<Grant> closed(ConnectionId id);

  /// A connection that was idle turned out to be dead before its new user could send anything: it is gone, and the same
  /// user opens the returned one in its place. Precondition: `id` is in use.
  [[nodiscard]] ConnectionId replace(ConnectionId id);

  /// `id`, just opened, only holds a slot under `max_connections`: it counts neither as opened nor as evicted.
  void mark_placeholder(ConnectionId id) noexcept;

  /// Gives up an idle connection for a limit that spans peers; close it and call `closed`. Returns false if it is
  /// not idle, for example because it is to be closed already.
  [[nodiscard]] bool evict_idle(ConnectionId id) noexcept;

  /// Removes a waiter. Returns false if it was already granted a connection, which the caller must then release.
  bool cancel(WaiterId id) noexcept;

  /// Connections that were idle for too long; close them and call `closed` for each.
  [[nodiscard]] std::vector<ConnectionId> expire(Seconds now);
  /// When `expire` has something to do: not later, perhaps earlier. `kForever` when nothing is idle.
  [[nodiscard]] Seconds next_expiry() const noexcept { return next_expiry_; }

  /// New limits, also for existing connections.
  [[nodiscard]] Changes reconfigure(const SlotLimits& limits, Seconds now);
  /// No connection that exists now is used again: the idle ones are returned, the others close when released.
  [[nodiscard]] std::vector<ConnectionId> retire();

  [[nodiscard]] std::size_t idle() const noexcept { return connections_.linked(); }
  [[nodiscard]] std::size_t in_use() const noexcept { return connections_.size() - connections_.linked() - closing_; }
  [[nodiscard]] std::size_t waiting() const noexcept { return waiters_.linked(); }
  /// The number of connections, including those being closed.
  [[nodiscard]] std::size_t connections() const noexcept { return connections_.size(); }
  [[nodiscard]] const SlotLimits& limits() const noexcept { return limits_; }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }

 private:
  /// A connection begins `in_use`. `closed` removes it in any state.
  enum class State : std::uint8_t {
    in_use,    ///< A caller has it. `released` hands it to a waiter, or makes it `idle` or `closing`.
    retiring,  ///< A caller has it, and had it at `retire`. `released` makes it `closing`.
    idle,      ///< It is in the idle list. `acquire` makes it `in_use`, and an eviction `closing`.
    closing,   ///< The caller was told to close it. It still counts toward `max_connections`.
  };

  struct Connection {
    State state = State::in_use;
    bool placeholder = false;  ///< affects only the counters
    Seconds idle_since{0.0};
    Seconds keep_for{0.0};
  };

  struct Waiter {};

  [[nodiscard]] bool is_consistent() const noexcept;
  [[nodiscard]] bool may_open() const noexcept;
  [[nodiscard]] bool over_limit() const noexcept;
  [[nodiscard]] ConnectionId open();
  [[nodiscard]] Grant grant(ConnectionId id, bool open);
  [[nodiscard]] Seconds expiry(const Connection& connection) const noexcept;
  /// When the oldest idle connection is closed for being beyond `max_keepalive`; `kForever` when none is.
  [[nodiscard]] Seconds surplus_expiry() noexcept;
  void evict(ConnectionId id, Eviction why) noexcept;
  void update_next_expiry() noexcept;

  SlotLimits limits_;
  LinkedArena<Connection> connections_;  // its list holds the idle connections, oldest first
  LinkedArena<Waiter> waiters_;
  std::size_t closing_ = 0;
  Seconds next_expiry_ = kForever;
  Counters counters_;
};

}  // namespace peercore::pool
