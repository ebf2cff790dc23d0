#include "peercore/storage/job.hpp"

#include <atomic>
#include <memory>
#include <thread>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "storage/engine_client.hpp"

namespace peercore::storage::testing {
namespace {

using ::testing::ElementsAre;

JobPtr job_for(const std::shared_ptr<Inbox>& inbox, std::uint64_t ticket, bool block_when_full = false) {
  return std::make_shared<Job>(stats(), inbox, ticket, block_when_full);
}

TEST(Job, IsTakenOrWithdrawnNotBoth) {
  const auto inbox = std::make_shared<Inbox>();
  const JobPtr taken = job_for(inbox, 1);
  EXPECT_TRUE(taken->try_start());
  EXPECT_FALSE(taken->try_start());
  EXPECT_FALSE(taken->withdraw());
  const JobPtr withdrawn = job_for(inbox, 2);
  EXPECT_TRUE(withdrawn->withdraw());
  EXPECT_FALSE(withdrawn->withdraw());
  EXPECT_FALSE(withdrawn->try_start());
}

TEST(Job, PutBackItCanBeWithdrawnAgain) {
  const JobPtr job = job_for(std::make_shared<Inbox>(), 1, true);
  EXPECT_TRUE(job->block_when_full());
  ASSERT_TRUE(job->try_start());
  ASSERT_TRUE(job->put_back());
  EXPECT_TRUE(job->withdraw());
}

TEST(Job, IsNotPutBackForSomebodyWhoWantedToWithdrawIt) {
  const JobPtr job = job_for(std::make_shared<Inbox>(), 1, true);
  ASSERT_TRUE(job->try_start());
  EXPECT_FALSE(job->withdraw());
  EXPECT_FALSE(job->put_back());
  EXPECT_FALSE(job->try_start());
}

TEST(Job, WaitsForTheFirstTimeOnce) {
  const JobPtr job = job_for(std::make_shared<Inbox>(), 1);
  EXPECT_TRUE(job->first_wait());
  EXPECT_FALSE(job->first_wait());
}

TEST(Job, OneOfTwoThreadsWins) {
  const auto inbox = std::make_shared<Inbox>();
  for (int round = 0; round < 500; ++round) {
    const JobPtr job = job_for(inbox, 1);
    std::atomic<int> winners{0};
    std::thread other([&] { winners += job->withdraw() ? 1 : 0; });
    winners += job->try_start() ? 1 : 0;
    other.join();
    EXPECT_EQ(winners, 1);
  }
}

TEST(HandOut, GivesEveryAnswerAndFlushesEachSinkOnce) {
  const auto first = std::make_shared<Inbox>();
  const auto second = std::make_shared<Inbox>();
  std::vector<Completion> answered;
  answered.push_back({job_for(first, 1), Response{true}});
  answered.push_back({job_for(second, 2), Errc::queue_full});
  answered.push_back({job_for(first, 3), Response{false}});
  deliver_responses(std::move(answered));
  EXPECT_THAT(first->order(), ElementsAre(1, 3));
  EXPECT_THAT(first->batches(), ElementsAre(2));
  EXPECT_THAT(second->batches(), ElementsAre(1));
  EXPECT_FALSE(second->wait(2));
  EXPECT_TRUE(std::get<bool>(first->wait(1).value()));
  deliver_responses({});
}

}  // namespace
}  // namespace peercore::storage::testing
