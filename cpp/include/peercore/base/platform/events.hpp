#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>

#include "peercore/base/clock.hpp"
#include "peercore/base/file_descriptor.hpp"

// The headers of this folder declare all that differs between the Linux build and the POSIX build (PEERCORE_POSIX).
// Each has one source in src/base/platform/linux and one in src/base/platform/posix.

namespace peercore::platform {

inline constexpr std::uint32_t kReadable = 0x01;
inline constexpr std::uint32_t kWritable = 0x04;
/// Reported without being asked for.
inline constexpr std::uint32_t kError = 0x08;
/// Closed in both directions. Reported without being asked for.
inline constexpr std::uint32_t kHangUp = 0x10;
/// Asks for changes only. The POSIX build rejects it.
inline constexpr std::uint32_t kEdgeTriggered = 1U << 31U;

/// Descriptors and one alarm, behind a single descriptor that another event loop can watch. Level-triggered.
///
/// For one thread at a time. A forked child may only destroy it. Methods that return false have set `errno`.
class EventSet {
 public:
  struct Event {
    std::uint64_t tag;
    std::uint32_t events;
  };

  /// The tag of the alarm's event.
  static constexpr std::uint64_t kAlarm = ~std::uint64_t{0};
  /// The maximum for one `fetch`.
  static constexpr std::size_t kMaxEvents = 256;

  /// Null, with `errno`, when descriptors or threads run out.
  [[nodiscard]] static std::unique_ptr<EventSet> create();

  EventSet() = default;
  EventSet(const EventSet&) = delete;
  EventSet& operator=(const EventSet&) = delete;
  virtual ~EventSet() = default;

  /// Becomes readable when there are events. It may stay readable until a `fetch` has found none.
  [[nodiscard]] virtual int fd() const noexcept = 0;

  [[nodiscard]] virtual bool add(int fd, std::uint32_t events, std::uint64_t tag) = 0;
  [[nodiscard]] virtual bool modify(int fd, std::uint32_t events, std::uint64_t tag) noexcept = 0;
  /// Afterwards the set no longer keeps the descriptor's file open.
  virtual void remove(int fd) noexcept = 0;

  /// Replaces the alarm, which is reported once and never before `when`, a reading of `SystemClock::monotonic`.
  [[nodiscard]] virtual bool set_alarm(Seconds when) noexcept = 0;

  /// Never waits, and returns the number of events. If more are ready than fit, later calls return the others first.
  [[nodiscard]] virtual std::size_t fetch(std::span<Event> into) noexcept = 0;
};

/// A descriptor that any thread can make readable: an eventfd, or a pipe. Non-blocking, and closed on exec.
class Wakeup {
 public:
  /// One that is not open.
  Wakeup() = default;
  /// Not open, with `errno`, when descriptors run out.
  [[nodiscard]] static Wakeup create() noexcept;

  [[nodiscard]] bool is_open() const noexcept { return reader_.is_open(); }
  [[nodiscard]] int fd() const noexcept { return reader_.get(); }

  void signal() const noexcept;
  /// Consumes all signals so far.
  void clear() const noexcept;

 private:
  FileDescriptor reader_;
  FileDescriptor writer_;  ///< a pipe's other end
};

}  // namespace peercore::platform
