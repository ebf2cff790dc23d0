#pragma once

#include <deque>
#include <string>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/outbox/schedule.hpp"

namespace peercore::outbox {

/// A schedule with the leases that it refers to. tests/python/outbox/test_outbox_schedule.py has further tests.
struct ScheduleRig {
  static constexpr Seconds kNow{1000.0};
  static constexpr Seconds kFastSend{0.01};

  explicit ScheduleRig(bool in_order = true)
      : schedule({.concurrency = 4, .per_recipient = 2, .in_order = in_order, .fast_send = kFastSend}) {}

  /// Ends the claim in progress with one message for each of these recipients.
  void claimed(const std::vector<RecipientId>& recipients, std::vector<Claim::Suspect> suspects = {}) {
    Claim claim{.until = kNow + Seconds{30}, .suspects = std::move(suspects)};
    for (const RecipientId recipient : recipients) {
      leases.push_back({.message_id = std::to_string(leases.size()), .recipient = recipient, .bytes = message_bytes});
      claim.leases.push_back(&leases.back());
    }
    schedule.claimed(claim, kNow);
  }

  /// Begins a claim, and returns the recipients that it names.
  std::vector<RecipientId> begin_claim() {
    std::vector<RecipientId> named;
    const ClaimPlan* const plan = schedule.begin_claim();
    if (plan == nullptr) {
      ADD_FAILURE() << "no claim is wanted";
      return named;
    }
    for (const auto& each : plan->named) {
      named.push_back(each.first);
    }
    return named;
  }

  /// Starts what may be sent, and adds it to the batch as delivered. Returns how many messages that were.
  std::size_t deliver() {
    const Leases sent = schedule.start(kNow).send;
    for (Lease* const lease : sent) {
      schedule.sent(*lease, Seconds{}, /*is_delivered=*/true);
      schedule.add_to_batch(*lease, /*may_overlap=*/true);
    }
    return sent.size();
  }

  void finish(const Leases& batch) {
    for (Lease* const lease : batch) {
      EXPECT_THAT(schedule.finished(*lease, Outcome::done), testing::IsEmpty());
    }
  }

  Count message_bytes = 0;  ///< of the messages that are claimed from now on
  std::deque<Lease> leases;
  Schedule schedule;
};

}  // namespace peercore::outbox
