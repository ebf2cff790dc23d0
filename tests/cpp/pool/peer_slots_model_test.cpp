// Random use of the slots of a peer against a plain account of them: lists, searched from end to end.

#include <algorithm>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <random>
#include <utility>
#include <vector>

#include "gtest/gtest.h"
#include "peercore/pool/peer_slots.hpp"

namespace peercore::pool {
namespace {

using Acquire = PeerSlots::Acquired::Kind;
using Release = PeerSlots::Released::Kind;
using Id = PeerSlots::ConnectionId;

constexpr int kOperations = 300'000;

struct Idle {
  Id id;
  double since;
  double keep_for;
};

// What is known from outside: who has what.
struct Account {
  std::vector<Id> used;
  std::vector<Id> retired;  // of those used
  std::vector<Idle> idle;   // by time
  std::vector<Id> closing;
  std::deque<PeerSlots::WaiterId> waiting;

  [[nodiscard]] std::size_t connections() const { return used.size() + idle.size() + closing.size(); }
};

class SlotsModel : public ::testing::Test {
 protected:
  int pick(int below) { return static_cast<int>(random_() % static_cast<unsigned>(below)); }

  template <class List>
  std::size_t any_of(const List& list) {
    return static_cast<std::size_t>(pick(static_cast<int>(list.size())));
  }

  [[nodiscard]] double expiry(const Idle& idle) const {
    return idle.since + std::min(idle.keep_for, slots_.limits().keepalive_timeout.count());
  }
  [[nodiscard]] bool room() const {
    return slots_.limits().max_connections == 0 || account_.connections() < slots_.limits().max_connections;
  }

  void take_new(Id id) {
    ASSERT_NE(id, 0U);
    ASSERT_TRUE(seen_.emplace(id, true).second) << "an id was given twice";
    account_.used.push_back(id);
  }

  void granted(const PeerSlots::Grant& grant) {
    ASSERT_FALSE(account_.waiting.empty());
    EXPECT_EQ(grant.waiter, account_.waiting.front());
    account_.waiting.pop_front();
    if (grant.open) {
      take_new(grant.connection);
    }
  }

  void acquire() {
    const auto newest = std::find_if(account_.idle.rbegin(), account_.idle.rend(),
                                     [this](const Idle& idle) { return expiry(idle) > now_; });
    const bool first = account_.waiting.empty();
    const auto acquired = slots_.acquire(Seconds{now_});
    ++answers_[acquired.kind];
    if (first && newest != account_.idle.rend()) {
      ASSERT_EQ(acquired.kind, Acquire::reuse);
      ASSERT_EQ(acquired.connection, newest->id);
      account_.used.push_back(newest->id);
      account_.idle.erase(std::next(newest).base());
    } else if (first && room()) {
      ASSERT_EQ(acquired.kind, Acquire::open);
      take_new(acquired.connection);
    } else {
      ASSERT_EQ(acquired.kind, Acquire::wait);
      account_.waiting.push_back(acquired.waiter);
    }
  }

  void release() {
    if (account_.used.empty()) {
      return;
    }
    const std::size_t place = any_of(account_.used);
    const Id id = account_.used[place];
    const bool reusable = pick(5) != 0;
    const double keep_for = pick(4) == 0 ? pick(10) : 1e9;
    const auto& limits = slots_.limits();
    const bool over =
        limits.max_connections != 0 && account_.connections() - account_.closing.size() > limits.max_connections;
    const bool retired = std::erase(account_.retired, id) != 0;
    const bool usable = reusable && !retired && !over;
    const auto released = slots_.released(id, reusable, Seconds{now_}, Seconds{keep_for});
    if (usable && !account_.waiting.empty()) {
      ASSERT_EQ(released.kind, Release::handed);
      EXPECT_EQ(released.grant.connection, id);
      granted(released.grant);
      return;
    }
    account_.used.erase(account_.used.begin() + static_cast<std::ptrdiff_t>(place));
    const bool lasts = std::min(keep_for, limits.keepalive_timeout.count()) > 0;
    if (usable && limits.max_keepalive > 0 && lasts) {
      ASSERT_EQ(released.kind, Release::kept);
      account_.idle.push_back({id, now_, keep_for});
    } else {
      ASSERT_EQ(released.kind, Release::close);
      account_.closing.push_back(id);
    }
  }

  void closed(Id id) {
    std::erase(account_.used, id);
    std::erase(account_.retired, id);
    std::erase(account_.closing, id);
    std::erase_if(account_.idle, [id](const Idle& idle) { return idle.id == id; });
    const auto grant = slots_.closed(id);
    ASSERT_EQ(grant.has_value(), !account_.waiting.empty() && room());
    if (grant) {
      granted(*grant);
    }
  }

  // A connection that is idle or in use ends.
  void close_some() {
    if (!account_.idle.empty() && pick(2) == 0) {
      closed(account_.idle[any_of(account_.idle)].id);
    } else if (!account_.used.empty()) {
      closed(account_.used[any_of(account_.used)]);
    }
  }

  void replace() {
    if (account_.used.empty()) {
      return;
    }
    const std::size_t place = any_of(account_.used);
    const Id dead = account_.used[place];
    account_.used.erase(account_.used.begin() + static_cast<std::ptrdiff_t>(place));
    std::erase(account_.retired, dead);
    take_new(slots_.replace(dead));
    EXPECT_FALSE(slots_.closed(dead));
  }

  void cancel() {
    if (!account_.waiting.empty()) {
      const auto who = account_.waiting.begin() + static_cast<std::ptrdiff_t>(any_of(account_.waiting));
      EXPECT_TRUE(slots_.cancel(*who));
      EXPECT_FALSE(slots_.cancel(*who));
      account_.waiting.erase(who);
    }
  }

  void expect_closing(std::vector<Id> expected, std::vector<Id> ids) {
    std::sort(expected.begin(), expected.end());
    std::sort(ids.begin(), ids.end());
    ASSERT_EQ(ids, expected);
    account_.closing.insert(account_.closing.end(), ids.begin(), ids.end());
  }

  std::vector<Id> drop_expired() {
    std::vector<Id> gone;
    std::erase_if(account_.idle, [&](const Idle& idle) {
      if (expiry(idle) <= now_) {
        gone.push_back(idle.id);
      }
      return expiry(idle) <= now_;
    });
    while (account_.idle.size() > slots_.limits().max_keepalive &&
           account_.idle.front().since + PeerSlots::kSurplusGrace.count() <= now_) {
      gone.push_back(account_.idle.front().id);
      account_.idle.erase(account_.idle.begin());
    }
    return gone;
  }

  void expire() {
    const bool due = slots_.next_expiry().count() <= now_;
    const std::vector<Id> gone = drop_expired();
    EXPECT_TRUE(due || gone.empty()) << "the next expiry was later than the first";
    expect_closing(gone, slots_.expire(Seconds{now_}));
  }

  void reconfigure() {
    const SlotLimits limits{.max_connections = static_cast<std::size_t>(pick(8)),
                            .max_keepalive = static_cast<std::size_t>(pick(6)),
                            .keepalive_timeout = Seconds{static_cast<double>(pick(20))}};
    const auto changes = slots_.reconfigure(limits, Seconds{now_});
    std::vector<Id> gone = drop_expired();
    const auto over = [&] {
      return limits.max_connections != 0 && account_.used.size() + account_.idle.size() > limits.max_connections;
    };
    while (account_.idle.size() > limits.max_keepalive || (!account_.idle.empty() && over())) {
      gone.push_back(account_.idle.front().id);
      account_.idle.erase(account_.idle.begin());
    }
    expect_closing(gone, changes.close);
    for (const auto& grant : changes.grants) {
      ASSERT_TRUE(room());
      granted(grant);
    }
    EXPECT_TRUE(account_.waiting.empty() || !room());
  }

  void retire() {
    std::vector<Id> gone;
    for (const Idle& idle : account_.idle) {
      gone.push_back(idle.id);
    }
    account_.idle.clear();
    account_.retired = account_.used;
    expect_closing(gone, slots_.retire());
  }

  void step() {
    now_ += 0.5 * pick(3);
    // Closing takes a few steps. If it took longer, such connections would fill every limit for good.
    if (!account_.closing.empty() && pick(2) == 0) {
      closed(account_.closing[any_of(account_.closing)]);
      return;
    }
    const int what = pick(100);
    if (what < 40) {
      acquire();
    } else if (what < 75) {
      release();
    } else if (what < 85) {
      close_some();
    } else if (what < 90) {
      cancel();
    } else if (what < 95) {
      expire();
    } else if (what < 97) {
      replace();
    } else if (what < 99) {
      reconfigure();
    } else {
      retire();
    }
  }

  void compare() const {
    ASSERT_EQ(slots_.in_use(), account_.used.size());
    ASSERT_EQ(slots_.idle(), account_.idle.size());
    ASSERT_EQ(slots_.waiting(), account_.waiting.size());
    ASSERT_EQ(slots_.connections(), account_.connections());
    const bool kept_waiting = !account_.waiting.empty() && room();
    ASSERT_FALSE(kept_waiting);
  }

  const std::uint64_t seed_ = std::random_device{}();
  std::mt19937_64 random_{seed_};
  PeerSlots slots_{{.max_connections = 4, .max_keepalive = 3, .keepalive_timeout = Seconds{10}}};
  Account account_;
  std::map<Id, bool> seen_;
  std::map<Acquire, int> answers_;
  double now_ = 100.0;
};

TEST_F(SlotsModel, AgreesAtEveryStep) {
  SCOPED_TRACE(::testing::Message() << "seed " << seed_);
  for (int i = 0; i < kOperations && !HasFatalFailure() && !HasNonfatalFailure(); ++i) {
    step();
    compare();
  }
  for (const Acquire kind : {Acquire::reuse, Acquire::open, Acquire::wait}) {
    EXPECT_GT(answers_[kind], kOperations / 50) << "the steps hardly reach answer " << static_cast<int>(kind);
  }
  const auto& counters = slots_.counters();
  EXPECT_EQ(counters.opened, seen_.size());
  std::uint64_t evicted = 0;
  for (const std::uint64_t count : counters.evicted) {
    EXPECT_GT(count, 0U);
    evicted += count;
  }
  EXPECT_EQ(counters.opened - evicted, account_.used.size() + account_.idle.size());
}

}  // namespace
}  // namespace peercore::pool
