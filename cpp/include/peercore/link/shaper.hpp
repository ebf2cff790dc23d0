#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <utility>

#include "peercore/bandwidth/path.hpp"
#include "peercore/bandwidth/priority.hpp"
#include "peercore/bandwidth/shared_limit.hpp"
#include "peercore/link/context.hpp"
#include "peercore/link/frame.hpp"
#include "peercore/link/record.hpp"
#include "peercore/link/session.hpp"

namespace peercore::link {

/// Writes a link's data frames: chooses their lanes by priority, holds them back for the path's windows and the rate
/// limits, and compresses them. Not thread-safe.
///
/// Lanes keep messages as they are, and compression happens as they leave. So it suits the line as it is then, and no
/// context has to outlive the link.
class Shaper {
 public:
  /// `on_turn` as in `bandwidth::SharedLimit::Share`.
  Shaper(Context& context, std::function<void()> on_turn)
      : context_(context), share_(context.limit_, std::move(on_turn)) {}

  /// The plaintext of the record that is being written.
  struct Room {
    const char* begin;
    char* at;
    const char* end;
  };

  /// Whether data may go now. If so, call `write`.
  [[nodiscard]] bool begin_record(Session& session, Seconds now);
  /// Returns the end of the frames.
  [[nodiscard]] char* write(Session& session, RecordWriter& writer, Room room, Seconds now);
  /// Whether the record needs a ping.
  [[nodiscard]] bool take_probe() noexcept { return std::exchange(probe_due_, false); }
  /// Pays for a record of `size` bytes of plaintext.
  void end_record(Session& session, std::size_t size, bool has_data, Seconds now) noexcept;
  /// The stream is in memory, so there is no line that compression could relieve.
  void set_local() noexcept { local_ = true; }
  /// When the peer's limit lets data go again.
  [[nodiscard]] Seconds next_time() const noexcept { return resume_at_; }

  [[nodiscard]] bandwidth::Path& path() noexcept { return path_; }
  [[nodiscard]] const bandwidth::Path& path() const noexcept { return path_; }
  /// The path's rate, or a limit that is lower; 0 before the first measurement.
  [[nodiscard]] double rate(const Session& session) const noexcept;
  /// How long a new message would wait behind all that is unsent; 0 while the line keeps up.
  [[nodiscard]] Seconds wait(const Session& session, Seconds now) const noexcept;

 private:
  /// Nullopt if nothing is ready, or its window is full.
  [[nodiscard]] std::optional<std::size_t> next_lane(const Session& session, Seconds now) noexcept;
  [[nodiscard]] std::size_t lane_of(const Session& session, Priority priority) const noexcept;
  [[nodiscard]] double limit(const Session& session) const noexcept;
  [[nodiscard]] int level(const Session& session, Seconds now) const noexcept;
  struct Frame {
    char* end;
    bool ends_record;
  };
  /// Aims at `budget` bytes on the wire.
  [[nodiscard]] Frame write_frame(Session& session, RecordWriter& writer, Room room, std::size_t budget, int level);
  /// Returns the frame's end, or null if the bytes are to go as they are.
  [[nodiscard]] char* write_packed(char* at, std::string_view bytes, const OutgoingLane::Run& run, int level);

  Context& context_;
  bandwidth::Path path_;
  bandwidth::PriorityScheduler scheduler_;
  bandwidth::SharedLimit::Share share_;
  std::array<std::uint8_t, bandwidth::kPriorities> turns_{};  ///< of each priority's lanes
  std::size_t lane_ = 0;                                      ///< of the next frame
  Seconds resume_at_ = Seconds::max();
  bool probe_due_ = false;
  bool local_ = false;

  std::string shared_history_;
  std::string message_history_;
  std::pair<std::size_t, std::uint64_t> message_{kLanes, 0};  ///< the lane and start of that history's message
  std::uint64_t retry_at_ = 0;                                ///< in that message, which did not shrink
  double ratio_ = 1;                                          ///< of the last frames
};

}  // namespace peercore::link
