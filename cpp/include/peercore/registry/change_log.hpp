#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/base/shared_file.hpp"

namespace peercore::registry {

/// One process's handle on a log in shared memory, through which the workers of a folder tell each other of changes.
///
/// Not thread-safe, but any number of handles may use one file, and their processes may be killed at any moment. The
/// log stays small: when it has grown, the records that were saved are dropped, and so are superseded heartbeats.
/// docs/internals/formats/registry_file.md has the layout.
class ChangeLog {
 public:
  using Number = std::uint64_t;

  enum class Kind : std::uint8_t { heartbeat, change, save };

  struct Record {
    Kind kind = Kind::heartbeat;
    std::string_view id{};
    std::int64_t value = 0;  ///< a heartbeat's time in microseconds, or the number of the last record that a save has
    std::string_view body{};
    Number number = 0;  ///< given by the log
  };

  /// Which unread records about the same id stop an append, because its writer decided without knowing them.
  enum class Guard : std::uint8_t { none, changes, changes_and_heartbeats };

  enum class Appended : std::uint8_t {
    yes,
    conflict,  ///< read, and decide again
    refused,   ///< the log or its file system is full, or a stopped process has the lock
  };

  struct Sizes {
    std::uint32_t compact_at = 512U << 10U;  ///< about 10,000 heartbeats, which a reader applies in 2 ms
    std::uint32_t max = 16U << 20U;          ///< of a new log; reached only while saves fail
  };

  /// Reads begin after the last saved record. If the caller is `alone` with the file, it is emptied when it is new or
  /// was left by another `owner`. Errors: invalid_argument (no such log), out_of_memory.
  [[nodiscard]] static Result<ChangeLog> open(int fd, const std::string& path, bool alone, std::int64_t owner,
                                              const Sizes& sizes);

  /// Whether `read` may return something. Takes no lock.
  [[nodiscard]] bool has_news() const noexcept;
  /// The records since the last call, as views into `buffer`. If some were dropped meanwhile, a save without a body
  /// comes first. Includes this handle's own, apart from heartbeats that it appended when it had read everything.
  [[nodiscard]] std::vector<Record> read(std::string& buffer);
  [[nodiscard]] Appended append(const Record& record, Guard guard);

  /// The number of the last record that was read.
  [[nodiscard]] Number position() const noexcept { return position_; }
  /// Makes the next read begin after that number.
  void seek(Number position) noexcept;
  /// The number of the last record that a save has.
  [[nodiscard]] Number saved() const noexcept;
  /// The number of the last record that is no save.
  [[nodiscard]] Number last_change() const noexcept;
  [[nodiscard]] bool has_unsaved() const noexcept;

 private:
  struct Header;
  class Locked;

  ChangeLog(std::unique_ptr<SharedFile> file, std::uint32_t compact_at) noexcept;

  [[nodiscard]] std::span<std::byte> area(std::uint64_t state) const noexcept;
  /// The bytes in use, and those among them that may be unread. These and the following need the lock.
  [[nodiscard]] std::string_view used() const noexcept;
  [[nodiscard]] std::string_view unread() const noexcept;
  [[nodiscard]] bool conflicts(std::string_view id, Guard guard) const noexcept;
  [[nodiscard]] bool make_room(std::size_t bytes);
  [[nodiscard]] bool reserve(std::uint64_t state, std::size_t bytes) noexcept;
  void compact();

  std::unique_ptr<SharedFile> file_;
  Header* header_;
  std::uint32_t compact_at_;
  std::uint64_t state_read_ = 0;
  Number position_ = 0;
  bool lock_is_stuck_ = false;
};

}  // namespace peercore::registry
