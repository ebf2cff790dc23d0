#pragma once

#include <cstddef>
#include <functional>
#include <optional>
#include <random>
#include <vector>

#include "peercore/net/inbox.hpp"
#include "peercore/pool/linked_arena.hpp"

namespace peercore::net {

/// Limits the idle connections of many pools together. Limits for each peer do not stop thousands of peers from using
/// up the process's file descriptors.
///
/// It closes a random connection. In a round robin over slightly too many peers, the oldest is always the next one
/// needed, so closing that would end all reuse.
///
/// Thread safety: none. Several loops may share it under one lock, such as the GIL. A connection is only ever closed
/// on its own loop, so a loop that does not run keeps its surplus. That surplus may exceed the limit by a quarter.
/// Beyond that, other connections are closed as soon as they become idle.
/// Ownership: it outlives its connections and their loops.
class IdleLimit {
 public:
  /// A connection, which the limit counts from `IdleLimit::add` until `leave_idle_limit` or its destruction.
  class Connection {
   public:
    Connection(const Connection&) = delete;
    Connection& operator=(const Connection&) = delete;

    /// Call it when the connection is used again. That also calls off a close that has not happened yet.
    void leave_idle_limit() noexcept;

   protected:
    Connection() = default;
    virtual ~Connection() { leave_idle_limit(); }

   private:
    friend class IdleLimit;
    /// Closes the connection, which has left the limit already. It may destroy this object.
    virtual void close_idle() = 0;

    IdleLimit* limit_ = nullptr;  ///< null while it is not counted
    pool::LinkedArena<Connection*>::Id id_ = 0;
    std::optional<std::size_t> position_;  ///< in `candidates_`, unless it is being closed
    Inbox* loop_ = nullptr;
    bool closes_inline_ = false;
  };

  /// When a connection may be closed.
  enum class Closing {
    inline_on_own_loop,  ///< within `add`, if that is called for a connection of the same loop
    from_inbox,          ///< only from its loop's inbox, because closing it runs arbitrary code
  };

  /// `read_limit` returns how many connections may be idle.
  explicit IdleLimit(std::function<std::size_t()> read_limit);
  IdleLimit(const IdleLimit&) = delete;
  IdleLimit& operator=(const IdleLimit&) = delete;
  ~IdleLimit() = default;

  /// Half of the process's soft limit on open files.
  [[nodiscard]] static std::size_t half_of_open_files() noexcept;

  /// Reads the limit again. That costs a system call, so call it for a new connection, and not for each request.
  void refresh() { limit_ = read_limit_(); }
  /// Counts a connection that has become idle, and closes those beyond the limit, which may include this one.
  /// Call it on the connection's loop. `loop` is that loop's inbox, and lives while the connection is counted.
  void add(Connection& connection, Inbox& loop, Closing closing);

  /// The idle connections, including those that their loops have yet to close.
  [[nodiscard]] std::size_t size() const noexcept { return connections_.size(); }

 private:
  using Id = pool::LinkedArena<Connection*>::Id;

  void remove_candidate(Connection& connection) noexcept;
  void evict(Connection& connection, const Inbox& current_loop);
  void close(Id id);

  std::function<std::size_t()> read_limit_;
  std::size_t limit_;
  pool::LinkedArena<Connection*> connections_;
  std::vector<Connection*> candidates_;  ///< those that are not being closed, in no order
  std::minstd_rand random_;              ///< its fixed seed keeps tests repeatable
};

}  // namespace peercore::net
