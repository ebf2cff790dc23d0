#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <unordered_map>
#include <utility>

#include "peercore/dht/message.hpp"

namespace peercore::dht {

/// A request of this node.
struct Call {
  /// An unanswered call passes these in order, by `Calls::kStageTimes`. `Lookup::State` says what each means.
  enum class Stage : std::uint8_t { sent, slow, late, failed };

  Contact to;  ///< a seed's id is unknown
  Method method = Method::ping;
  Id key{};
  std::string value;
  std::uint64_t operation = 0;  ///< whom the response concerns, if anybody
  Token token{};
  Stage stage = Stage::sent;
  std::uint64_t burst = 0;
};

/// The requests that wait to be sent or for their response. Not thread-safe.
///
/// A burst has at most kWindow unanswered requests, whose responses fit in a socket's receive buffer. A new burst may
/// begin every kBurstTime, so distant and dead nodes slow it down no further.
class Calls {
 public:
  static constexpr std::size_t kWindow = 96;
  static constexpr Seconds kBurstTime{0.05};
  /// From each stage to the next. The sum is the timeout of plain nodes.
  static constexpr std::array<Seconds, 3> kStageTimes{Seconds(0.5), Seconds(1), Seconds(3.5)};

  /// Its token must be random.
  void add(Call call) { waiting_.push_back(std::move(call)); }
  [[nodiscard]] std::size_t waiting() const noexcept { return waiting_.size(); }
  /// The next one to send now, or null. Pointers are valid until the call is taken or has failed.
  [[nodiscard]] const Call* next_to_send(Seconds now);
  [[nodiscard]] const Call* find(const Token& token) const;
  /// Removes a call that `find` has returned.
  Call take(const Call& call);
  /// A call that has reached its next stage; a failed one is removed.
  [[nodiscard]] std::optional<Call> next_overdue(Seconds now);
  /// When one of the two `next` functions may have something; infinite if never.
  [[nodiscard]] Seconds deadline() const noexcept;

 private:
  std::deque<Call> waiting_;
  std::unordered_map<std::uint64_t, Call> sent_;                         ///< by the beginning of the token
  std::array<std::deque<std::pair<Seconds, std::uint64_t>>, 3> stages_;  ///< deadlines, in order
  std::uint64_t burst_ = 0;
  std::size_t unanswered_ = 0;  ///< of this burst
  Seconds burst_ends_{0};
};

}  // namespace peercore::dht
