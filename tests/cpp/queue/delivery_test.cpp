// The rules for workers: who gets which message, and for how long.
#include <string>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/queue/queue.hpp"
#include "queue/fake_store.hpp"

namespace peercore::queue {
namespace {

using namespace std::chrono_literals;
using ::testing::ElementsAre;
using testing::FakeStore;
using ::testing::IsEmpty;
using testing::kNow;
using ::testing::Pair;

class Delivery : public ::testing::Test {
 protected:
  void put(const std::string& id, const std::string& recipient = "bob", std::int64_t priority = 5) {
    ASSERT_TRUE(queue_.enqueue({id, "alice", recipient, "note", "{}", priority, 5, kNow + 72h}, kNow));
    queue_.committed();
  }

  static ClaimRequest request(const std::string& owner, std::size_t recipients = 10, std::size_t per_recipient = 10) {
    return {owner, 60s, recipients, per_recipient, {}, {}, true};
  }

  Claim claim(const ClaimRequest& asked, Instant now = kNow) {
    auto claimed = queue_.claim(asked, now);
    EXPECT_TRUE(claimed);
    queue_.committed();
    return std::move(claimed).value();
  }

  static std::vector<std::string> ids(const Claim& claim) {
    std::vector<std::string> found;
    for (const Message& message : claim.messages) {
      found.push_back(message.message_id);
    }
    return found;
  }

  Failure fail(const std::string& id, const std::string& owner, Instant now) {
    const auto failed = queue_.mark_failed(id, "no answer", owner, now, 0.0);
    EXPECT_TRUE(failed);
    return failed.value();
  }

  FakeStore store_;
  Queue queue_{store_, Config{.retry = {0.0}}};
};

// ---- claims

TEST_F(Delivery, ClaimsInOrderAndLeasesWhatItGives) {
  put("second");
  put("first", "bob", 1);
  put("other", "carol");
  EXPECT_THAT(ids(claim(request("me"))), ElementsAre("first", "second", "other"));
  ASSERT_EQ(store_.leases.size(), 3U);
  EXPECT_EQ(store_.leases[1].owner, "me");
  EXPECT_EQ(store_.leases[1].until, to_text(kNow + 60s));
}

TEST_F(Delivery, AScanSkipsExcludedRecipients) {
  put("held");
  put("other", "carol");
  ClaimRequest scan = request("me");
  scan.excluded = {"bob"};
  EXPECT_THAT(ids(claim(scan)), ElementsAre("other"));
}

TEST_F(Delivery, WithoutOrderLeavesOutRetriesThatBecameDueAfterTheGivenTime) {
  put("retry");
  put("new");
  ASSERT_EQ(fail("retry", "", kNow), Failure::retry);
  ClaimRequest round = request("me");
  round.in_order = false;
  round.due_by = {{"bob", kNow}};
  EXPECT_THAT(ids(claim(round, kNow + 10s)), ElementsAre("new"));
}

TEST_F(Delivery, ClaimsAtMostWhatIsAskedFor) {
  for (const char* recipient : {"a", "b", "c"}) {
    for (const char* number : {"1", "2", "3"}) {
      put(std::string(recipient) + number, recipient);
    }
  }
  EXPECT_THAT(ids(claim(request("me", 2, 2))), ElementsAre("a1", "a2", "b1", "b2"));
}

TEST_F(Delivery, NobodyElseClaimsARecipientInOrderWhileALeaseLives) {
  put("a");
  put("b");
  EXPECT_THAT(ids(claim(request("me", 10, 1))), ElementsAre("a"));
  EXPECT_THAT(ids(claim(request("you"))), IsEmpty());
  EXPECT_THAT(ids(claim(request("me"))), IsEmpty()) << "its own lease keeps the order, too";
  EXPECT_THAT(ids(claim(request("you"), kNow + 60s)), ElementsAre("a", "b")) << "the lease has run out";
}

TEST_F(Delivery, WithoutOrderTheRestOfARecipientIsFree) {
  put("a");
  put("b");
  ClaimRequest any = request("me", 10, 1);
  any.in_order = false;
  EXPECT_THAT(ids(claim(any)), ElementsAre("a"));
  any.owner = "you";
  EXPECT_THAT(ids(claim(any)), ElementsAre("b"));
  EXPECT_THAT(ids(claim(any)), IsEmpty());
}

TEST_F(Delivery, OfflineRecipientsAreLeftAloneUnlessAskedFor) {
  put("a");
  ASSERT_TRUE(queue_.set_peer("bob", false, kNow));
  EXPECT_THAT(ids(claim(request("me"))), IsEmpty());
  ClaimRequest one = request("me");
  one.named = {{"bob", true}};
  EXPECT_THAT(ids(claim(one)), ElementsAre("a"));
}

TEST_F(Delivery, AMessageThatIsNotDueHoldsBackThoseBehindIt) {
  put("a");
  put("b");
  put("other", "carol");
  ASSERT_EQ(fail("a", "", kNow), Failure::retry);
  const Claim early = claim(request("me"));
  EXPECT_THAT(ids(early), ElementsAre("other"));
  EXPECT_EQ(early.next_due, to_text(kNow + 1s));
  const Claim late = claim(request("me"), kNow + 1s);
  EXPECT_THAT(ids(late), ElementsAre("a", "b"));
  EXPECT_EQ(late.next_due, std::nullopt);
}

TEST_F(Delivery, WithoutOrderItDoesNot) {
  put("a");
  put("b");
  ASSERT_EQ(fail("a", "", kNow), Failure::retry);
  ClaimRequest any = request("me", 10, 1);
  any.in_order = false;
  EXPECT_THAT(ids(claim(any)), ElementsAre("b"));
}

TEST_F(Delivery, ARetryFromBeforeTheClockWasSetBackIsDue) {
  put("a");
  put("b");
  ASSERT_EQ(fail("a", "", kNow + 1h), Failure::retry);
  EXPECT_THAT(ids(claim(request("me"), kNow + 1h)), IsEmpty());
  EXPECT_THAT(ids(claim(request("me"))), ElementsAre("a", "b"));
}

TEST_F(Delivery, ARecipientAskedForIsServedWhateverItsBackOff) {
  put("a");
  put("b");
  ASSERT_EQ(fail("a", "", kNow), Failure::retry);
  ClaimRequest one = request("me");
  one.named = {{"bob", true}};
  EXPECT_THAT(ids(claim(one)), ElementsAre("a", "b"));
  EXPECT_THAT(ids(claim(one)), IsEmpty());
}

TEST_F(Delivery, ThoseAskedForByNameAreTheOnlyOnesLookedAt) {
  for (const char* recipient : {"a", "b", "late", "offline"}) {
    put(recipient, recipient);
  }
  ASSERT_TRUE(queue_.set_peer("offline", false, kNow));
  ASSERT_EQ(fail("late", "", kNow), Failure::retry);
  ClaimRequest some = request("me");
  some.named = {{"b", false}, {"late", false}, {"offline", false}, {"unknown", false}};
  store_.recipients_looked_at = 0;
  const Claim claimed = claim(some);
  EXPECT_THAT(ids(claimed), ElementsAre("b"));
  EXPECT_EQ(claimed.next_due, to_text(kNow + 1s));
  EXPECT_EQ(claimed.cursor, "");
  EXPECT_EQ(store_.recipients_looked_at, 4);
}

TEST_F(Delivery, ExpiredMessagesAreNotClaimed) {
  put("a");
  EXPECT_THAT(ids(claim(request("me"), kNow + 72h)), IsEmpty());
}

TEST_F(Delivery, P14_UnreadableMessagesAreGivenUpAndTheRestGoesOn) {
  put("bad");
  put("good");
  store_.row("bad").readable = false;
  const Claim claimed = claim(request("me"));
  EXPECT_THAT(ids(claimed), ElementsAre("good"));
  EXPECT_THAT(claimed.unreadable, ElementsAre("bad"));
  EXPECT_EQ(store_.row("bad").status, Status::failed);
  EXPECT_EQ(queue_.counters().dead, 1U);
}

// ---- taking turns

TEST_F(Delivery, TheCursorTakesRecipientsInTurn) {
  for (const char* recipient : {"a", "b", "c"}) {
    put(recipient, recipient);
  }
  ClaimRequest one = request("me", 1, 1);
  for (const char* recipient : {"a", "b", "c"}) {
    const Claim claimed = claim(one);
    EXPECT_THAT(ids(claimed), ElementsAre(recipient));
    EXPECT_FALSE(claimed.cursor.empty());
    one.after = claimed.cursor;
  }
  const Claim wrapped = claim(one);
  EXPECT_THAT(ids(wrapped), IsEmpty());
  EXPECT_EQ(wrapped.cursor, "");
}

TEST_F(Delivery, ARecipientWithoutANameIsServedOnce) {
  put("nameless", "");
  put("named", "bob");
  ClaimRequest one = request("me", 1, 1);
  const Claim first = claim(one);
  EXPECT_THAT(ids(first), ElementsAre("nameless"));
  one.after = first.cursor;
  EXPECT_THAT(ids(claim(one)), ElementsAre("named"));
}

TEST_F(Delivery, OneClaimLooksAtABoundedNumberOfRecipients) {
  const std::size_t many = Queue::kMaxLookedAt + 1;
  for (std::size_t i = 0; i < many; ++i) {
    const std::string name = std::to_string(10'000 + i);
    put(name, name);
    if (i + 1 < many) {
      ASSERT_TRUE(queue_.set_peer(name, false, kNow));
    }
  }
  ClaimRequest all = request("me");
  const Claim first = claim(all);
  EXPECT_THAT(ids(first), IsEmpty());
  EXPECT_FALSE(first.cursor.empty()) << "there is more to look at";
  all.after = first.cursor;
  EXPECT_EQ(ids(claim(all)).size(), 1U);
}

// ---- leases

TEST_F(Delivery, RenewedLeasesLiveLonger) {
  put("a");
  put("b", "carol");
  ASSERT_EQ(ids(claim(request("me"))).size(), 2U);
  ASSERT_TRUE(queue_.mark_delivered("b", kNow).value());
  EXPECT_THAT(queue_.renew("me", {"a", "b", "nobody"}, 60s, kNow + 50s).value(), ElementsAre("a"));
  EXPECT_THAT(ids(claim(request("you"), kNow + 109s)), IsEmpty());
  EXPECT_THAT(ids(claim(request("you"), kNow + 110s)), ElementsAre("a"));
}

TEST_F(Delivery, ALeaseThatAnotherTookIsNotRenewedNorReleased) {
  put("a");
  ASSERT_EQ(ids(claim(request("me"))).size(), 1U);
  ASSERT_EQ(ids(claim(request("you"), kNow + 60s)).size(), 1U);
  EXPECT_THAT(queue_.renew("me", {"a"}, 60s, kNow + 61s).value(), IsEmpty());
  EXPECT_EQ(queue_.release("me", {"a"}).value(), 0);
  EXPECT_EQ(store_.leases[1].owner, "you");
}

TEST_F(Delivery, ALeaseThatRanOutIsRenewedWhileNobodyTookIt) {
  put("a");
  ASSERT_EQ(ids(claim(request("me"))).size(), 1U);
  EXPECT_THAT(queue_.renew("me", {"a"}, 60s, kNow + 300s).value(), ElementsAre("a"));
  EXPECT_THAT(ids(claim(request("you"), kNow + 301s)), IsEmpty());
}

TEST_F(Delivery, ReleasedMessagesAreFreeAtOnce) {
  put("a");
  put("b", "carol");
  ASSERT_EQ(ids(claim(request("me"))).size(), 2U);
  EXPECT_EQ(queue_.release("me", {"a", "b", "nobody"}).value(), 2);
  EXPECT_EQ(ids(claim(request("you"))).size(), 2U);
}

TEST_F(Delivery, AFailureOfSomebodyElsesMessageChangesNothing) {
  put("a");
  ASSERT_EQ(ids(claim(request("me"))).size(), 1U);
  ASSERT_EQ(ids(claim(request("you"), kNow + 60s)).size(), 1U);
  EXPECT_EQ(fail("a", "me", kNow + 61s), Failure::unchanged);
  EXPECT_EQ(store_.row("a").retry_count, 0);
  EXPECT_EQ(store_.leases[1].owner, "you");
  EXPECT_EQ(fail("a", "you", kNow + 61s), Failure::retry);
  EXPECT_TRUE(store_.leases.empty());
}

TEST_F(Delivery, AFailureThatIsToldTwiceCountsOnce) {
  put("a");
  ASSERT_EQ(ids(claim(request("me"))).size(), 1U);
  EXPECT_EQ(fail("a", "me", kNow + 1s), Failure::retry);
  EXPECT_EQ(fail("a", "me", kNow + 1s), Failure::unchanged);
  EXPECT_EQ(store_.row("a").retry_count, 1);
  EXPECT_EQ(store_.tried.size(), 1U);
}

TEST_F(Delivery, ALateAcknowledgementCountsWhoeverHoldsTheLease) {
  put("a");
  ASSERT_EQ(ids(claim(request("me"))).size(), 1U);
  ASSERT_EQ(ids(claim(request("you"), kNow + 60s)).size(), 1U);
  EXPECT_TRUE(queue_.mark_delivered("a", kNow + 61s).value());
  EXPECT_EQ(fail("a", "you", kNow + 62s), Failure::unchanged);
  EXPECT_EQ(store_.row("a").status, Status::delivered);
}

TEST_F(Delivery, ALeaseNearTheEndOfTimeDoesNotWrap) {
  ASSERT_TRUE(queue_.enqueue({"a", "alice", "bob", "note", "{}", 5, 5, kLatest}, kNow));
  ClaimRequest request_at_the_end = request("me");
  request_at_the_end.lease = std::chrono::hours{24 * 365};
  EXPECT_THAT(ids(claim(request_at_the_end, kLatest - 1h)), ElementsAre("a"));
  EXPECT_EQ(store_.leases[1].until, to_text(kLatest));
}

// ---- postponing

TEST_F(Delivery, APostponedMessageWaitsWithoutUsingAnAttempt) {
  put("a");
  claim(request("me"));
  EXPECT_TRUE(queue_.postpone("a", "me", 20s, kNow).value());
  EXPECT_EQ(store_.row("a").retry_count, 0);
  EXPECT_THAT(store_.tried, IsEmpty());
  EXPECT_THAT(ids(claim(request("me"), kNow + 19s)), IsEmpty());
  EXPECT_THAT(ids(claim(request("me"), kNow + 20s)), ElementsAre("a"));
}

TEST_F(Delivery, ARefusalDoesNotReplaceThePostponementsError) {
  put("a");
  ASSERT_TRUE(queue_.postpone("a", "", 1s, kNow, {}, "saturated", true));
  EXPECT_EQ(store_.row("a").error, "saturated");
  ASSERT_TRUE(queue_.postpone("a", "", 1s, kNow, {}, "503"));
  ASSERT_TRUE(queue_.postpone("a", "", 1s, kNow, {}, "open", true));
  ASSERT_TRUE(queue_.postpone("a", "", 1s, kNow));
  ASSERT_TRUE(queue_.mark_failed("a", "open", "", kNow, 0.0, false, {}, true));
  EXPECT_EQ(store_.row("a").error, "503");
  ASSERT_TRUE(queue_.mark_failed("a", "404", "", kNow, 0.0));
  ASSERT_TRUE(queue_.mark_failed("a", "open", "", kNow, 0.0, true, {}, true));
  EXPECT_EQ(store_.row("a").error, "open; last error: 404");
}

TEST_F(Delivery, OnlyTheOwnerOfAPendingMessagePostponesIt) {
  put("a");
  claim(request("me"));
  EXPECT_FALSE(queue_.postpone("a", "you", 20s, kNow).value());
  EXPECT_FALSE(queue_.postpone("unknown", "me", 20s, kNow).value());
  ASSERT_TRUE(queue_.mark_delivered("a", kNow));
  EXPECT_FALSE(queue_.postpone("a", "", 20s, kNow).value());
}

TEST_F(Delivery, AResultForAnotherGenerationChangesNothing) {
  put("a");
  const auto stored = store_.row("a");
  const std::string earlier = to_text(kNow - 1us);
  for (const Generation& other : {Generation{earlier, stored.expires_at}, Generation{stored.created_at, earlier},
                                  Generation{stored.created_at, std::nullopt}}) {
    EXPECT_FALSE(queue_.postpone("a", "", 20s, kNow, other).value());
    EXPECT_TRUE(queue_.mark_failed("a", "refused", "", kNow, 0.0, true, other));
    EXPECT_FALSE(queue_.mark_delivered("a", kNow, other).value());
    EXPECT_FALSE(queue_.mark_delivered("unknown", kNow, other).value());
  }
  EXPECT_THAT(store_.tried, IsEmpty());
  EXPECT_THAT(ids(claim(request("me"))), ElementsAre("a"));
}

TEST_F(Delivery, AResultForTheSameGenerationIsRecordedHoweverItsTimesAreSpelled) {
  put("a");
  std::string created_at = to_text(kNow);
  created_at.at(created_at.find(' ')) = 'T';
  const Generation same{created_at, store_.row("a").expires_at};
  EXPECT_TRUE(queue_.postpone("a", "", 20s, kNow, same).value());
  EXPECT_TRUE(queue_.mark_failed("a", "refused", "", kNow, 0.0, false, same));
  EXPECT_EQ(store_.row("a").retry_count, 1);
  EXPECT_TRUE(queue_.mark_delivered("a", kNow, same).value());
}

// ---- deliveries

// A caller may pass a message as it was claimed, or only its id.
class Completion : public Delivery, public ::testing::WithParamInterface<bool> {
 protected:
  std::vector<std::string> complete(const Message& message, const std::string& owner, Instant now = kNow) {
    const auto claimed = GetParam() ? std::optional(to_state(message)) : std::nullopt;
    auto unleased = queue_.complete({{message.message_id, owner, claimed}}, now).value();
    queue_.committed();
    return unleased;
  }

  Message put_and_claim(const std::string& id) {
    put(id);
    return claim(request("me")).messages.at(0);
  }
};

TEST_P(Completion, CountsOnceEvenAfterTheLeaseHasExpired) {
  const Message sent = put_and_claim("a");
  EXPECT_THAT(complete(sent, "me", kNow + 1h), IsEmpty());
  EXPECT_THAT(complete(sent, "me", kNow + 2h), ElementsAre("a"));
  EXPECT_EQ(store_.row("a").delivered_at, to_text(kNow + 1h));
  EXPECT_THAT(store_.leases, IsEmpty());
  EXPECT_EQ(queue_.counters().delivered, 1U);
}

TEST_P(Completion, LeavesAMessageThatAnotherWorkerHasClaimedSince) {
  const Message sent = put_and_claim("a");
  ASSERT_THAT(ids(claim(request("other"), kNow + 1h)), ElementsAre("a"));
  EXPECT_THAT(complete(sent, "me"), ElementsAre("a"));
  EXPECT_EQ(store_.row("a").status, Status::pending);
  EXPECT_EQ(store_.leases.at(sent.row).owner, "other");
}

TEST_P(Completion, LeavesAMessageThatReusesTheId) {
  const Message sent = put_and_claim("a");
  store_.rows.clear();  // the lease stays behind
  put("a");
  EXPECT_THAT(complete(sent, "me"), ElementsAre("a"));
  EXPECT_EQ(store_.row("a").status, Status::pending);
  EXPECT_EQ(queue_.counters().delivered, 0U);
}

TEST_P(Completion, MakesRoomInTheQuota) {
  Queue limited(store_, Config{.quota = {.max_bytes_per_recipient = 2}});
  const auto enqueue = [&](const std::string& id) {
    return limited.enqueue({id, "alice", "bob", "note", "{}", 5, 5, kNow + 72h}, kNow).ok();
  };
  ASSERT_TRUE(enqueue("a"));
  const MessageState state = to_state(limited.claim(request("me"), kNow).value().messages.at(0));
  EXPECT_FALSE(enqueue("b"));
  ASSERT_TRUE(limited.complete({{"a", "me", GetParam() ? std::optional(state) : std::nullopt}}, kNow));
  EXPECT_TRUE(enqueue("b"));
}

INSTANTIATE_TEST_SUITE_P(WithAndWithoutTheClaimedState, Completion, ::testing::Bool());

// ---- workers that die

TEST_F(Delivery, AMarkedSuspectStaysARepeatSuspectUntilItsLeaseIsEnded) {
  put("started");
  put("waiting");
  ClaimRequest unordered = request("me");
  unordered.in_order = false;
  claim(unordered);
  EXPECT_THAT(claim(unordered, kNow + 60s).repeat_suspects, IsEmpty());
  ASSERT_TRUE(queue_.renew("me", {"started"}, 60s, kNow + 60s, Lease::kSuspect));
  EXPECT_THAT(claim(unordered, kNow + 120s).repeat_suspects, ElementsAre("started"));
  EXPECT_THAT(claim(unordered, kNow + 180s).repeat_suspects, ElementsAre("started"));
  EXPECT_THAT(store_.tried, IsEmpty()) << "it was never sent alone";
  EXPECT_EQ(queue_.release("me", {"started"}).value(), 1);
}

TEST_F(Delivery, AnExpiredLeaseMakesASuspectOfWhatMayHaveBeenInFlight) {
  put("a");
  put("b");
  put("other", "carol");
  EXPECT_THAT(claim(request("me")).suspects, IsEmpty());
  EXPECT_THAT(claim(request("you"), kNow + 60s).suspects, ElementsAre(Pair("a", false), Pair("other", false)));
  ClaimRequest any = request("they");
  any.in_order = false;
  EXPECT_EQ(claim(any, kNow + 120s).suspects.size(), 3U);
  EXPECT_THAT(store_.tried, IsEmpty()) << "none of them was sent alone";
}

TEST_F(Delivery, DyingOnAMessageThatWasSentAloneIsAFailedAttempt) {
  put("a");
  Instant now = kNow;
  for (const auto& [max_retries, deaths] : {std::pair{2, 2}, {1000, 5}}) {
    store_.tried.clear();
    store_.leases.clear();
    store_.row("a").retry_count = 0;
    store_.row("a").max_retries = max_retries;
    claim(request("me"), now);
    for (int death = 1; death <= deaths; ++death) {
      ASSERT_THAT(queue_.renew("me", {"a"}, 60s, now, Lease::kAlone).value(), ElementsAre("a"));
      ASSERT_THAT(queue_.renew("me", {"a"}, 60s, now).value(), ElementsAre("a")) << "and it stays alone";
      now += 60s;
      EXPECT_THAT(claim(request("me"), now).suspects, ElementsAre(Pair("a", death == deaths)));
    }
    EXPECT_EQ(store_.row("a").retry_count, deaths - 1);
  }
  EXPECT_EQ(queue_.mark_failed("a", Queue::kWorkerDied, "me", kNow, 0.0, true).value(), Failure::dead);
}

}  // namespace
}  // namespace peercore::queue
