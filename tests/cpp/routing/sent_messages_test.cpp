#include "peercore/routing/sent_messages.hpp"

#include <algorithm>
#include <deque>
#include <functional>
#include <random>
#include <string>
#include <utility>
#include <vector>

#include "base/test_keys.hpp"
#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

using test::numbered;
using Limits = SentMessagesLimits;

constexpr Seconds kStart{1000.0};

// A text; half of them have the same hash as others.
struct Name {
  std::string text;
  [[nodiscard]] std::uint32_t hash() const {
    return static_cast<std::uint32_t>(std::hash<std::string>{}(text) & 0xffff00ffU);
  }
  bool operator==(const Name&) const = default;
};

struct Sent : SentMessages<Name> {
  using SentMessages::SentMessages;

  [[nodiscard]] bool start(const Name& id, Seconds now) { return begin(id, id.hash(), now); }
  void finish(const Name& id, bool arrived) {
    if (!arrived || !end_newest(id)) {
      end(id, id.hash(), arrived);
    }
  }
};

// Whether it was no duplicate.
bool send(Sent& sent, const std::string& id, Seconds now = kStart, bool arrived = true) {
  const bool begun = sent.start({id}, now);
  if (begun) {
    sent.finish({id}, arrived);
  }
  return begun;
}

bool blocks(Sent& sent, const std::string& id, Seconds now = kStart) { return !send(sent, id, now, false); }

TEST(SentMessages, AMessageOnItsWayAndOneThatArrivedBlock) {
  Sent sent{Limits{}};
  EXPECT_TRUE(sent.start({"a"}, kStart));
  EXPECT_FALSE(sent.start({"a"}, kStart));
  EXPECT_FALSE(blocks(sent, "b"));
  sent.finish({"a"}, true);
  EXPECT_TRUE(blocks(sent, "a"));
  EXPECT_EQ(sent.size(), 1U);
}

TEST(SentMessages, OneThatNobodyGotMayBeTriedAgain) {
  Sent sent{Limits{}};
  send(sent, "a", kStart, false);
  EXPECT_EQ(sent.size(), 0U);
  EXPECT_TRUE(send(sent, "a"));
  EXPECT_TRUE(blocks(sent, "a"));
}

TEST(SentMessages, KeepsFailedOnesWhenAsked) {
  Limits limits;
  limits.keep_failed = true;
  Sent sent{limits};
  send(sent, "a", kStart, false);
  EXPECT_TRUE(blocks(sent, "a"));
}

TEST(SentMessages, AnIdBlocksForItsTimeOnly) {
  Sent sent{Limits{}};
  send(sent, "a");
  EXPECT_TRUE(blocks(sent, "a", kStart + Seconds{3599.0}));
  EXPECT_FALSE(blocks(sent, "a", kStart + Seconds{3600.0}));
  Limits for_good;
  for_good.keep_for = Seconds::max();
  sent.configure(for_good);
  send(sent, "a");
  EXPECT_TRUE(blocks(sent, "a", kStart + Seconds{1e9}));
}

TEST(SentMessages, TheOldestGoFirst) {
  Limits limits;
  limits.max_ids = 3;
  Sent sent{limits};
  for (const char* id : {"a", "b", "c", "d"}) {
    send(sent, id);
  }
  EXPECT_EQ(sent.size(), 3U);
  EXPECT_TRUE(blocks(sent, "b"));
  EXPECT_TRUE(blocks(sent, "d"));
  EXPECT_FALSE(blocks(sent, "a"));
}

TEST(SentMessages, WhatIsOnItsWayIsNeverForgotten) {
  Limits limits;
  limits.max_ids = 2;
  Sent sent{limits};
  for (std::size_t i = 0; i < 5; ++i) {
    EXPECT_TRUE(sent.start({numbered("on-its-way-", i)}, kStart));
  }
  const Seconds late = kStart + Seconds{10'000.0};
  for (std::size_t i = 0; i < 100; ++i) {
    send(sent, numbered("other-", i), late);
  }
  for (std::size_t i = 0; i < 5; ++i) {
    EXPECT_FALSE(sent.start({numbered("on-its-way-", i)}, late));
    sent.finish({numbered("on-its-way-", i)}, true);
  }
  for (std::size_t i = 0; i < 10; ++i) {
    send(sent, numbered("more-", i), late);
  }
  EXPECT_EQ(sent.size(), 2U);
}

TEST(SentMessages, TellsWhatItForgetsAndListsWhatItKnows) {
  Limits limits;
  limits.max_ids = 2;
  Sent sent{limits};
  std::vector<std::string> forgotten;
  sent.on_forget([](void* list, const Name& id) { static_cast<std::vector<std::string>*>(list)->push_back(id.text); },
                 &forgotten);
  for (const char* id : {"a", "b", "c"}) {
    send(sent, id, kStart + Seconds{1.0});
  }
  send(sent, "never arrived", kStart, false);
  EXPECT_EQ(forgotten, (std::vector<std::string>{"a", "b", "never arrived"}));
  std::vector<std::pair<std::string, Seconds>> known;
  sent.each([&known](const Name& id, Seconds begun) { known.emplace_back(id.text, begun); });
  EXPECT_EQ(known, (std::vector{std::pair(std::string("c"), kStart + Seconds{1.0})}));
}

// Beside a list in the order of time, which is all that the rules are.
TEST(SentMessages, AgreesWithAModelOnRandomTraffic) {
  std::mt19937 random{7};  // NOLINT(cert-msc32-c,cert-msc51-cpp): the same each time
  Limits limits;
  limits.max_ids = 50;
  limits.keep_for = Seconds{100.0};
  Sent sent{limits};
  std::deque<std::pair<std::string, double>> model;
  double now = 1.0;
  for (int i = 0; i < 100'000; ++i) {
    now += static_cast<double>(random() % 5);
    const std::string id = numbered("id-", random() % 80);
    const bool arrived = random() % 4 != 0;
    const auto known = std::find_if(model.begin(), model.end(), [&id](const auto& each) { return each.first == id; });
    const bool duplicate = known != model.end() && now - known->second < 100.0;
    ASSERT_EQ(send(sent, id, Seconds{now}, arrived), !duplicate) << i;
    if (duplicate) {
      continue;
    }
    if (known != model.end()) {
      model.erase(known);
    }
    for (int old = 0; old < 2 && !model.empty(); ++old) {
      if (model.size() >= 50 || now - model.front().second >= 100.0) {
        model.pop_front();
      }
    }
    if (arrived) {
      model.emplace_back(id, now);
    }
    ASSERT_EQ(sent.size(), model.size()) << i;
  }
}

}  // namespace
}  // namespace peercore::routing
