#include "peercore/net/resolver.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <atomic>
#include <future>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "net/loop_runner.hpp"

namespace peercore::net::testing {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

// A lookup that a test holds up and counts. Names that begin with "no" are not found.
struct FakeSystem {
  explicit FakeSystem(std::promise<void>& stream_ended_) : gone(stream_ended_) {}
  FakeSystem(const FakeSystem&) = delete;
  FakeSystem& operator=(const FakeSystem&) = delete;
  ~FakeSystem() { gone.set_value(); }

  std::promise<void>& gone;  ///< told when no lookup is left
  std::atomic<int> lookups{0};
  std::promise<void> gate;
  std::shared_future<void> opened = gate.get_future().share();

  Result<Resolver::Addresses> operator()(const std::string& host) {
    ++lookups;
    opened.wait();
    if (host.starts_with("no")) {
      return Error{Errc::host_not_found, "no " + host};
    }
    return Resolver::Addresses{*Address::numeric("::1", 7), *Address::numeric("::2", 7),
                               *Address::numeric("127.0.0.1", 7)};
  }
};

class ResolverTest : public ::testing::Test {
 protected:
  LoopRunner loop_;
  ManualClock clock_;
  std::promise<void> system_gone_;
  std::shared_ptr<FakeSystem> system_ = std::make_shared<FakeSystem>(system_gone_);
  ResolverConfig config_{};
  std::shared_ptr<BlockingPool> threads_ = std::make_shared<BlockingPool>();
  std::unique_ptr<Resolver> resolver_;
  std::vector<std::string> answers_;

  ~ResolverTest() override {
    resolver_.reset();
    threads_->close();
    system_.reset();
    system_gone_.get_future().wait();  // a lookup that goes on reads the clock at its end
  }

  void make() {
    resolver_ = std::make_unique<Resolver>(threads_, clock_, config_,
                                           [system = system_](const std::string& host) { return (*system)(host); });
  }
  void open() { system_->gate.set_value(); }

  static std::string shown(const Result<Resolver::Addresses>& answer) {
    if (!answer) {
      return answer.error().message();
    }
    std::string text;
    for (const Address& address : answer.value()) {
      text += (text.empty() ? "" : " ") + address.text();
    }
    return text;
  }
  Resolver::Query ask(const std::string& host, std::uint16_t port = 80) {
    return resolver_->ask(host, port, loop_.driver->inbox(),
                          [this](const Result<Resolver::Addresses>& answer) { answers_.push_back(shown(answer)); });
  }
  void wait_for_answers(std::size_t count) {
    loop_.run_until([&] { return answers_.size() >= count; });
  }
};

TEST_F(ResolverTest, NumericHostsAreKnown) {
  make();
  EXPECT_EQ(shown(*resolver_->known("127.0.0.1", 80)), "127.0.0.1:80");
  EXPECT_EQ(shown(*resolver_->known("::1", 443)), "[::1]:443");
  EXPECT_FALSE(resolver_->known("peer.test", 80));
  const auto question = ask("127.0.0.1");
  EXPECT_TRUE(answers_.empty());
  wait_for_answers(1);
  EXPECT_EQ(system_->lookups, 0);
}

TEST_F(ResolverTest, NamesAreLookedUpAndKept) {
  make();
  open();
  const auto question = ask("peer.test");
  wait_for_answers(1);
  EXPECT_THAT(answers_, ElementsAre("[::1]:80 127.0.0.1:80 [::2]:80"));
  EXPECT_EQ(shown(*resolver_->known("PEER.test", 81)), "[::1]:81 127.0.0.1:81 [::2]:81");
  clock_.advance(config_.ttl);
  EXPECT_FALSE(resolver_->known("peer.test", 80));
  const auto again = ask("peer.test");
  wait_for_answers(2);
  EXPECT_EQ(system_->lookups, 2);
}

TEST_F(ResolverTest, FailuresAreKeptForAMoment) {
  make();
  open();
  const auto question = ask("nobody.test");
  wait_for_answers(1);
  EXPECT_THAT(answers_, ElementsAre("no nobody.test"));
  EXPECT_EQ(resolver_->known("nobody.test", 80)->error().code, Errc::host_not_found);
  clock_.advance(config_.negative_ttl);
  EXPECT_FALSE(resolver_->known("nobody.test", 80));
}

TEST_F(ResolverTest, OneLookupServesAllWhoAskMeanwhile) {
  make();
  std::vector<Resolver::Query> questions;
  for (std::uint16_t port = 1; port <= 10; ++port) {
    questions.push_back(ask(port % 2 == 0 ? "peer.test" : "Peer.Test", port));
  }
  open();
  wait_for_answers(10);
  EXPECT_EQ(system_->lookups, 1);
  EXPECT_EQ(answers_.front(), "[::1]:1 127.0.0.1:1 [::2]:1");
  EXPECT_EQ(answers_.back(), "[::1]:10 127.0.0.1:10 [::2]:10");
}

TEST_F(ResolverTest, AQuestionTakenBackIsNotAnswered) {
  make();
  auto kept = ask("peer.test", 1);
  auto dropped = ask("peer.test", 2);
  auto replaced = ask("peer.test", 3);
  dropped = {};
  replaced = ask("peer.test", 4);
  open();
  wait_for_answers(2);
  EXPECT_THAT(answers_, ElementsAre(HasSubstr("[::1]:1 "), HasSubstr("[::1]:4 ")));
  const Resolver::Query moved = std::move(kept);
}

TEST_F(ResolverTest, AQuestionMayBeTakenBackAfterItsLookupEnded) {
  make();
  open();
  {
    const auto dropped = ask("peer.test");
    while (!resolver_->known("peer.test", 80)) {
      std::this_thread::yield();
    }
  }
  const auto question = ask("other.test");
  wait_for_answers(1);
  EXPECT_EQ(answers_.size(), 1U);
}

TEST_F(ResolverTest, WhatIsKeptIsBounded) {
  config_.max_names = 2;
  config_.max_addresses = 1;
  make();
  open();
  for (const char* host : {"a.test", "b.test", "c.test"}) {
    const auto question = ask(host);
    wait_for_answers(answers_.size() + 1);
    clock_.advance(Seconds{1});
  }
  EXPECT_FALSE(resolver_->known("a.test", 1));
  EXPECT_EQ(shown(*resolver_->known("b.test", 1)), "[::1]:1");
  EXPECT_TRUE(resolver_->known("c.test", 1));
  resolver_->forget();
  EXPECT_FALSE(resolver_->known("c.test", 1));
}

TEST_F(ResolverTest, LookupsAtATimeAreBounded) {
  config_.max_names = 1;
  make();
  const auto first = ask("a.test");
  const auto second = ask("b.test");
  wait_for_answers(1);
  EXPECT_THAT(answers_, ElementsAre("cannot find the host 'b.test': no thread is free to look it up"));
  open();
  wait_for_answers(2);
}

TEST_F(ResolverTest, WithATimeToLiveOfZeroNothingIsKept) {
  config_.ttl = Seconds{0};
  make();
  open();
  const auto question = ask("peer.test");
  wait_for_answers(1);
  EXPECT_FALSE(resolver_->known("peer.test", 80));
}

TEST_F(ResolverTest, ALookupMayOutliveEverybody) {
  make();
  auto question = ask("peer.test");
  question = {};
  resolver_.reset();
  loop_.driver.reset();
  threads_->close();
  open();
}

TEST_F(ResolverTest, TwoLoopsShareOne) {
  make();
  open();
  std::vector<std::thread> threads;
  for (int t = 0; t < 2; ++t) {
    threads.emplace_back([this] {
      LoopRunner loop;
      for (int i = 0; i < 200; ++i) {
        bool answered = false;
        const auto question = resolver_->ask("host-" + std::to_string(i) + ".test", 1, loop.driver->inbox(),
                                             [&](const Result<Resolver::Addresses>&) { answered = true; });
        loop.run_until([&] { return answered; });
      }
    });
  }
  for (std::thread& thread : threads) {
    thread.join();
  }
  EXPECT_GE(system_->lookups, 200);
}

TEST_F(ResolverTest, AChildIsToldAndTheSharedOneIsMadeAnew) {
  make();
  const auto shared = Resolver::shared();
  EXPECT_EQ(Resolver::shared(), shared);
  const pid_t child = ::fork();
  if (child == 0) {
    const bool told = resolver_->known("peer.test", 1)->error().code == Errc::forked;
    resolver_->forget();
    resolver_.reset();
    ::_exit(told && Resolver::shared() != shared ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  BlockingPool::close_shared();
  EXPECT_NE(Resolver::shared(), shared);
}

TEST(AskSystem, KnowsTheLocalHost) {
  const auto answer = Resolver::ask_system("localhost");
  ASSERT_TRUE(answer) << answer.error().message();
  EXPECT_FALSE(answer.value().empty());
}

TEST(AskSystem, SaysWhyThereIsNoHost) {
  for (const std::string& host : {std::string("a..b"), std::string("zero\0byte", 9), std::string(300, 'x')}) {
    const auto answer = Resolver::ask_system(host);
    ASSERT_FALSE(answer);
    EXPECT_EQ(answer.error().code, Errc::host_not_found);
    EXPECT_THAT(answer.error().detail, HasSubstr("cannot find the host '"));
  }
}

}  // namespace
}  // namespace peercore::net::testing
