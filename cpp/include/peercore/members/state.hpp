#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <tuple>

namespace peercore::members {

/// A peer id, the highest word first. The order of ids is the ring.
using Id = std::array<std::uint64_t, 4>;

inline constexpr std::size_t kMaxRecordBytes = std::size_t{1} << 20U;

/// Within one incarnation, a later status overrides an earlier one.
enum class Status : std::uint8_t {
  remembered,  ///< Only its record is known. This is never sent.
  alive,
  doubted,  ///< Nobody may be watching it, so it must show that it lives. Applications see it as alive.
  suspect,  ///< It has missed a probe.
  lost,     ///< A neighbour's link to it has broken.
  dead,     ///< It has not refuted in time.
  gone,     ///< Its process is known to have ended.
  left,
};

[[nodiscard]] constexpr bool is_living(Status status) noexcept {
  return status >= Status::alive && status < Status::dead;
}

/// What members tell each other about one of them.
struct State {
  std::uint64_t rank = 0;         ///< Orders the runs that have had this key.
  std::uint32_t version = 0;      ///< Orders the records of one run.
  std::uint32_t incarnation = 0;  ///< The member raises it to refute, without a new record.
  std::uint32_t accusers = 0;     ///< Each member that suspects it sets the bit that its own id selects.
  Status status = Status::alive;
  bool has_twin = false;  ///< An older run with this key has been seen running.

  [[nodiscard]] auto stamp() const noexcept { return std::tuple(rank, version); }
  [[nodiscard]] auto age() const noexcept { return std::tuple(rank, version, incarnation); }
  [[nodiscard]] auto order() const noexcept { return std::tuple(rank, version, incarnation, status); }
  bool operator==(const State&) const = default;
};

/// A member's signed record, which the driver has verified. The decider does not look into `bytes`.
struct Record {
  Id id{};
  std::uint64_t rank = 0;
  std::uint32_t version = 0;
  bool listens = false;
  std::string bytes;
};
using RecordPtr = std::shared_ptr<const Record>;

/// Hashes of the living members, in buckets by id.
using Digests = std::array<std::uint32_t, 32>;

[[nodiscard]] constexpr std::size_t bucket_of(const Id& id) noexcept { return id[0] >> 59U; }

}  // namespace peercore::members
