// Real links through a simulated bottleneck: windows, priorities, estimates and compression, in virtual time.

#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <deque>
#include <map>
#include <random>
#include <string>
#include <utility>
#include <vector>

#include "link/test_node.hpp"

namespace peercore::link::sim {
namespace {

constexpr std::size_t kPacket = 1448;

/// One direction: a router's queue, then the wire. It loses nothing, as TCP would not.
struct Direction {
  struct Packet {
    Seconds arrives_at;
    std::string bytes;  ///< empty: another program's
  };

  void put(std::string_view bytes, Seconds now) {
    free_at = std::max(free_at, now) + Seconds{static_cast<double>(bytes.empty() ? kPacket : bytes.size()) / rate};
    packets.push_back({free_at + delay, std::string(bytes)});
    others_in_flight += bytes.empty() ? 1 : 0;
  }
  void run(Link& from, Link& to, Seconds now) {
    while (!packets.empty() && packets.front().arrives_at <= now) {
      others_in_flight -= packets.front().bytes.empty() ? 1 : 0;
      EXPECT_TRUE(packets.front().bytes.empty() || to.receive(packets.front().bytes, now).ok());
      packets.pop_front();
    }
    for (std::string_view output = from.output(now); !output.empty(); output = from.output(now)) {
      put(output.substr(0, kPacket), now);
      from.sent(std::min(output.size(), kPacket));
    }
    // A TCP upload. As CUBIC, it keeps the queue between 70 and 100 ms.
    const double queue = short_queue ? 0.008 : 0.07 + 0.03 * std::fmod(now.count(), 4) / 4;
    while (competes && others_in_flight < rate * (delay.count() + queue) / kPacket) {
      put({}, now);
    }
  }

  double rate = 0;
  Seconds delay{0};
  bool competes = false;
  bool short_queue = false;  ///< as BBR
  int others_in_flight = 0;
  Seconds free_at{0};
  std::deque<Packet> packets;
};

struct Line {
  double rate;
  double round_trip;
};

class Bottleneck {
 public:
  explicit Bottleneck(const Line& line) {
    up.rate = down.rate = line.rate;
    up.delay = down.delay = Seconds{line.round_trip / 2};
    std::generate(payload.begin(), payload.end(), std::minstd_rand());
  }

  struct Outcome {
    std::map<std::string, double> rates;  ///< of whole messages, by type
    double rate = 0;                      ///< of all bytes
    double p95 = 0;                       ///< of critical messages, beyond the wire's delay
  };
  /// Keeps the priorities loaded, and sends a small critical message every 20 ms.
  Outcome run(double seconds, const std::vector<Priority>& loaded) {
    Outcome outcome;
    std::vector<double> latencies;
    const std::uint64_t before = pair.right.session().traffic().received;
    const Seconds end = pair.now + Seconds{seconds};
    for (Seconds ping_at = pair.now; pair.now < end; pair.now += Seconds{0.0005}) {
      for (const Priority priority : loaded) {
        load(priority);
      }
      if (pair.now >= ping_at) {
        EXPECT_TRUE(session().send({MessageKind::one_way, 0, "ping", {}, Priority::critical}).ok());
        pings_.push_back(pair.now);
        ping_at += Seconds{0.02};
      }
      up.run(*pair.left_link, *pair.right_link, pair.now);
      down.run(*pair.right_link, *pair.left_link, pair.now);
      for (const testing::Kept& message : std::exchange(pair.right.messages, {})) {
        outcome.rates[message.type] += static_cast<double>(message.payload.size()) / seconds;
        if (message.type == "ping") {
          latencies.push_back((pair.now - pings_.front() - up.delay).count());
          pings_.pop_front();
        }
      }
    }
    std::sort(latencies.begin(), latencies.end());
    outcome.p95 = latencies.at(latencies.size() * 95 / 100);
    outcome.rate = static_cast<double>(pair.right.session().traffic().received - before) / seconds;
    return outcome;
  }
  Session& session() { return pair.left.session(); }
  double estimate() { return pair.left_link->shaper().rate(session()); }
  Seconds wait() { return pair.left_link->shaper().wait(session(), pair.now); }

  testing::TestPair pair;
  Direction up;
  Direction down;
  std::string payload = std::string(20'000, '\0');

 private:
  void load(Priority priority) {
    const std::string type = std::to_string(static_cast<int>(priority));
    Place& last = last_[static_cast<std::size_t>(priority)];
    while (last.end < session().acknowledged(last.lane).end + 900'000) {
      last = session().send({MessageKind::one_way, 0, type, payload, priority}).value();
    }
  }

  std::array<Place, bandwidth::kPriorities> last_{};
  std::deque<Seconds> pings_;
};

class BandwidthSim : public ::testing::TestWithParam<Line> {};
INSTANTIATE_TEST_SUITE_P(Lines, BandwidthSim,
                         ::testing::Values(Line{1.25e6, 0.001}, Line{1.25e6, 0.05}, Line{0.25e6, 0.02},
                                           Line{3e6, 0.15}));

TEST_P(BandwidthSim, TheBackgroundAloneFillsTheLineAndKeepsItsQueueShort) {
  Bottleneck line(GetParam());
  line.run(5, {Priority::background});
  const auto outcome = line.run(6, {Priority::background});
  EXPECT_GT(outcome.rate, 0.88 * GetParam().rate);
  EXPECT_LT(outcome.p95, 0.035);
}

TEST_P(BandwidthSim, TheForegroundFillsTheLineAndNoBuffer) {
  Bottleneck line(GetParam());
  line.run(2, {Priority::normal});
  const auto outcome = line.run(6, {Priority::normal});
  EXPECT_GT(outcome.rate, 0.93 * GetParam().rate);
  EXPECT_LT(outcome.p95, 0.09 + GetParam().round_trip);
}

TEST_P(BandwidthSim, OnlyTheBackgroundYieldsToAnUploadWhicheverCameFirst) {
  for (const bool other_first : {true, false}) {
    Bottleneck line(GetParam());
    line.up.competes = other_first;
    line.run(3, {Priority::background});
    line.up.competes = true;
    EXPECT_LT(line.run(8, {Priority::background}).rate, 0.25 * GetParam().rate);
    line.run(7, {Priority::normal});
    EXPECT_GT(line.run(2, {Priority::normal}).rate, 0.35 * GetParam().rate);
  }
}

TEST_P(BandwidthSim, TheEstimateFollowsTheLineWithinFiveSeconds) {
  for (const Priority priority : {Priority::normal, Priority::background}) {
    Bottleneck line(GetParam());
    for (const double rate : {GetParam().rate, GetParam().rate / 5, GetParam().rate}) {
      line.up.rate = rate;
      line.run(5, {priority});
      EXPECT_NEAR(line.estimate(), rate, 0.3 * rate);
      EXPECT_GT(line.wait(), Seconds{0.05});
    }
  }
}

constexpr Line kThin{1.25e6, 0.01};

TEST(BandwidthSimTest, ThePrioritiesShareTheLineByWeight) {
  using enum Priority;
  for (const std::size_t size : {std::size_t{1000}, std::size_t{70'000}}) {
    Bottleneck line(kThin);
    line.payload.resize(size);
    std::generate(line.payload.begin(), line.payload.end(), std::minstd_rand());
    auto rates = line.run(size < 10'000 ? 4 : 15, {critical, high, normal, low, background}).rates;
    for (int higher = 0; higher < 4; ++higher) {
      EXPECT_NEAR(rates[std::to_string(higher)] / rates[std::to_string(higher + 1)], 2, 0.3) << higher << " " << size;
    }
  }
}

TEST(BandwidthSimTest, TheBackgroundYieldsToAnUploadThatKeepsAShortQueue) {
  Bottleneck line({1.25e6, 0.001});
  line.run(1, {});
  line.up.competes = line.up.short_queue = true;
  line.run(4, {Priority::background});
  EXPECT_LT(line.run(6, {Priority::background}).rate, 0.3 * line.up.rate);
  line.up.competes = false;
  EXPECT_GT(line.run(3, {Priority::background}).rate, 0.88 * line.up.rate);
}

TEST(BandwidthSimTest, TheBackgroundDoesNotYieldToADownload) {
  Bottleneck line(kThin);
  line.run(1, {Priority::background});
  line.down.competes = true;
  line.run(8, {Priority::background});
  EXPECT_GT(line.run(4, {Priority::background}).rate, 0.75 * kThin.rate);
}

TEST(BandwidthSimTest, ALimitIsKeptAndCongestionEndsWithTheBacklog) {
  Bottleneck line(kThin);
  line.session().pacer().set_rate(1e6, line.pair.now);
  const auto outcome = line.run(5, {Priority::normal});
  EXPECT_NEAR(outcome.rate, 1e6, 0.02e6);
  EXPECT_LT(outcome.p95, 0.015);
  EXPECT_GT(line.wait(), Seconds{0.5});
  line.run(3, {});
  EXPECT_LT(line.wait(), Seconds{0.001});
}

TEST(BandwidthSimTest, TextIsCompressedOnASlowLineAndNotOnAFastOne) {
  for (const Line& given : {Line{0.1e6, 0.001}, Line{1e9, 0.0005}}) {
    Bottleneck line(given);
    std::minstd_rand random;
    for (line.payload.clear(); line.payload.size() < 20'000;) {
      line.payload += "{\"reading\": " + std::to_string(random() % 1000) + "}, ";
    }
    const bool slow = given.rate < 1e6;
    const auto outcome = line.run(slow ? 3 : 0.03, {Priority::normal});
    EXPECT_TRUE(slow ? outcome.rates.at("2") > 4 * given.rate : line.session().traffic().saved == 0);
  }
}

}  // namespace
}  // namespace peercore::link::sim
