#include <gtest/gtest.h>
#include <malloc.h>

#include <cstdlib>
#include <iostream>

#include "sim/member_network.hpp"

namespace peercore::members::testing {
namespace {

bool is_soak() { return std::getenv("PEERCORE_SOAK") != nullptr; }  // NOLINT(concurrency-mt-unsafe)

/// A settled mesh, in which no running member may be listed as dead.
struct SimMesh : MemberNetwork {
  SimMesh(std::size_t ring, std::size_t size, std::size_t dial_only = 0, double one_way = 0.001) : MemberNetwork(ring) {
    delay = Seconds{one_way};
    on_false_death = [this](std::size_t observer, std::size_t victim) {
      ADD_FAILURE() << observer << " lists " << victim << " as dead at " << now.count();
    };
    while (all.size() < size + dial_only) {
      add(0, all.size() < size);
      run_for(3.1 / static_cast<double>(size + dial_only));
    }
    EXPECT_LT(settle(), 5 + 30 * one_way);
    run_for(20);
  }

  [[nodiscard]] double idle_bytes_per_second() {
    bytes = 0;
    run_for(20);
    return static_cast<double>(bytes) / 20 / static_cast<double>(all.size());
  }
};

class MembersSimTest : public ::testing::TestWithParam<std::size_t> {};
INSTANTIATE_TEST_SUITE_P(Rings, MembersSimTest, ::testing::Range<std::size_t>(0, is_soak() ? 30 : 2));

TEST_P(MembersSimTest, AKilledMemberIsDeadAtOnceAndASilentOneWithinSeconds) {
  SimMesh mesh(GetParam(), 9);
  mesh.kill(3);
  EXPECT_LT(mesh.settle(), 0.3);
  mesh.run_for(10);
  mesh.all[4].member.reset();
  EXPECT_LT(mesh.settle(), 7.5);
}

TEST_P(MembersSimTest, APauseOfThreeSecondsIsNeverDeath) {
  for (const std::size_t size : {2U, 8U}) {
    SimMesh mesh(GetParam(), size);
    for (std::size_t round = 0; round < 40; ++round) {
      mesh.all[round / 3 % size].frozen_until = mesh.now + Seconds{3};
      mesh.run_for(3.37);
    }
  }
}

TEST_P(MembersSimTest, AMemberThatWakesAccusesNobodyAndRevivesNobody) {
  SimMesh mesh(GetParam(), 8, 2);
  mesh.on_false_death = [](std::size_t, std::size_t victim) { EXPECT_EQ(victim, 3U); };
  mesh.all[3].frozen_until = mesh.now + Seconds{120};
  mesh.run_for(30);
  mesh.leave(5);
  mesh.leave(9);
  mesh.run_for(60);
  const Table& newcomers = mesh.all[mesh.add()].member->table();
  mesh.run_for(30);
  EXPECT_LT(mesh.settle(), 10);
  EXPECT_EQ(newcomers.all().size(), 9U);
}

TEST_P(MembersSimTest, ALongRoundTripKillsOnlyTheDead) {
  SimMesh mesh(GetParam(), 20, 4, 0.7);
  mesh.all[2].frozen_until = mesh.now + Seconds{3};
  mesh.run_for(60);
  mesh.all[4].member.reset();
  EXPECT_LT(mesh.settle(), 40);
  mesh.run_for(60);
}

TEST_P(MembersSimTest, OneBrokenPathKillsNobody) {
  SimMesh mesh(GetParam(), 20);
  const std::size_t far = *mesh.all[0].neighbours.begin();
  mesh.can_link = [&](std::size_t from, std::size_t to) { return from * to != 0 || from + to != far; };
  mesh.run_for(100);
  EXPECT_FALSE(mesh.all[0].neighbours.contains(far));
}

TEST_P(MembersSimTest, APartitionHealsWithoutDeathsWithinASide) {
  for (const double seconds : {3.0, 6.0, 9.0, 25.0, is_soak() ? 7200.0 : 100.0}) {
    SimMesh mesh(GetParam(), 12);
    for (std::size_t index = 2; index < 12; ++index) {
      mesh.all[index].seed = index % 2;
    }
    mesh.on_false_death = [&](std::size_t observer, std::size_t victim) {
      EXPECT_NE(observer % 2, victim % 2) << seconds << " " << mesh.now.count();
    };
    mesh.can_link = [](std::size_t from, std::size_t to) { return from % 2 == to % 2; };
    mesh.run_for(seconds);
    EXPECT_TRUE(seconds < 25 || mesh.all[0].member->table().living() == 6);
    mesh.can_link = [](std::size_t, std::size_t) { return true; };
    EXPECT_LT(mesh.settle(), 25) << seconds;
    mesh.run_for(30);
  }
}

TEST_P(MembersSimTest, AChainHoldsAndNoticesWhereItBreaks) {
  SimMesh mesh(GetParam(), 1);
  mesh.can_link = [](std::size_t from, std::size_t to) { return from + 1 == to || to + 1 == from; };
  while (mesh.all.size() < 12) {
    mesh.add(mesh.all.size() - 1);
  }
  EXPECT_LT(mesh.settle(), 2);
  mesh.run_for(600);
  EXPECT_LT(mesh.idle_bytes_per_second(), 1100);
  for (std::size_t index = 5; index < 12; ++index) {
    mesh.all[index].member.reset();
  }
  EXPECT_LT(mesh.settle(), 20);
}

TEST_P(MembersSimTest, DialOnlyMembersAreMissedAlsoIfTheirNeighboursDieWithThem) {
  SimMesh mesh(GetParam(), 10, 20);
  for (const std::size_t neighbour : mesh.all[15].neighbours) {
    mesh.all[neighbour].member.reset();
  }
  mesh.all[15].member.reset();
  EXPECT_LT(mesh.settle(), 20);
}

TEST(MembersSizeTest, OneSeedCarriesHundredsThatOnlyDial) {
  SimMesh mesh(0, 1, 200);
  EXPECT_EQ(mesh.all[0].neighbours.size(), 200U);
  EXPECT_LT(mesh.idle_bytes_per_second(), 400);
}

void measure(std::size_t size) {
  const std::size_t heap = mallinfo2().uordblks;
  SimMesh mesh(0, size);
  const std::size_t memory = (mallinfo2().uordblks - heap) / size;
  const double idle = mesh.idle_bytes_per_second();
  std::size_t neighbours = 0;
  for (const auto& each : mesh.all) {
    neighbours = std::max(neighbours, each.neighbours.size());
  }
  mesh.bytes = 0;
  mesh.add();
  mesh.settle();
  const std::size_t join = std::exchange(mesh.bytes, 0) / size;
  for (std::size_t index = 0; index < size * 3 / 10; ++index) {
    mesh.all[index].member.reset();
  }
  const double seconds = mesh.settle();
  std::cout << size << " members, for each: " << idle << " B/s idle, " << memory << " B of memory, at most "
            << neighbours << " neighbours, " << join << " B for a join; 30 % fall silent: right after " << seconds
            << " s and " << mesh.bytes / (size * 7 / 10) << " B\n";
  EXPECT_LT(idle, 420);
  EXPECT_LE(neighbours, 20U);
  EXPECT_LT(seconds, 15);
}

TEST(MembersSizeTest, TheIdleCostIsConstantAndAMassFailureIsKnownSoon) {
  measure(20);
  measure(200);
  if (is_soak()) {
    measure(2000);
  }
}

}  // namespace
}  // namespace peercore::members::testing
