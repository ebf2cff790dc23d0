#pragma once

#include <memory>

#include "peercore/base/result.hpp"
#include "peercore/queue/expiry.hpp"
#include "peercore/queue/quota.hpp"
#include "peercore/queue/retry_policy.hpp"

namespace peercore::queue {

/// The queue's rules, each with v1.2's behaviour. `validate` once.
struct Config {
  RetryPolicy retry{};
  Quota quota{};
  /// Whether the lists contain messages past their expiry. v1.2: true.
  bool return_expired = false;
  /// Whether `mark_peer_online` leaves out messages whose retry is not due. v1.2: false, the peer is reachable now.
  bool respect_backoff = false;
  /// Whether a failure may change a delivered or failed message. v1.2: true.
  bool reopen_final = false;
  /// Whether cleanup leaves failed messages. v1.2: true, by mistake.
  bool keep_failed = false;
  /// Whether the lists contain rows that cannot be read, for a caller who wants the error. v1.2: true.
  bool return_unreadable = false;
  /// Whether `created_at` gets microseconds. v1.2: false.
  bool precise_created_at = false;
  /// Whose expired messages become dead letters instead of being deleted. Null, as in v1.2: nobody's.
  std::shared_ptr<ExpiryWatch> expiry_watch{};

  [[nodiscard]] Result<void> validate() const;
};

}  // namespace peercore::queue
