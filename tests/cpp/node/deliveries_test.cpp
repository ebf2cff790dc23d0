#include "peercore/node/deliveries.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <vector>

namespace peercore::node {
namespace {

using link::Lane;
using ::testing::ElementsAre;
using ::testing::IsEmpty;

std::vector<Ticket> acknowledge(Deliveries& deliveries, link::Place up_to) {
  std::vector<Ticket> done;
  deliveries.acknowledge(up_to, [&](Ticket ticket) { done.push_back(ticket); });
  return done;
}

TEST(DeliveriesTest, EndInOrderUpToThePlace) {
  Deliveries deliveries;
  for (Ticket ticket = 1; ticket <= 5; ++ticket) {
    deliveries.add({Lane::small, ticket * 10}, ticket);
  }
  EXPECT_THAT(acknowledge(deliveries, {Lane::small, 9}), IsEmpty());
  EXPECT_THAT(acknowledge(deliveries, {Lane::small, 30}), ElementsAre(1, 2, 3));
  EXPECT_THAT(acknowledge(deliveries, {Lane::small, 30}), IsEmpty());
  deliveries.add({Lane::small, 60}, 6);
  EXPECT_THAT(acknowledge(deliveries, {Lane::small, 60}), ElementsAre(4, 5, 6));
}

TEST(DeliveriesTest, LanesAreApart) {
  Deliveries deliveries;
  deliveries.add({Lane::small, 10}, 1);
  deliveries.add({Lane::huge, 10}, 2);
  EXPECT_THAT(acknowledge(deliveries, {Lane::huge, 100}), ElementsAre(2));
  EXPECT_THAT(acknowledge(deliveries, {Lane::small, 100}), ElementsAre(1));
}

TEST(DeliveriesTest, WhoIsToldMaySendTheNext) {
  Deliveries deliveries;
  deliveries.add({Lane::small, 1}, 1);
  int told = 0;
  deliveries.acknowledge({Lane::small, 100}, [&](Ticket ticket) {
    ++told;
    if (ticket < 100) {
      deliveries.add({Lane::small, ticket + 1}, ticket + 1);
    }
  });
  EXPECT_EQ(told, 100);
}

TEST(DeliveriesTest, GivesBackWhatIsLeftOnce) {
  Deliveries deliveries;
  deliveries.add({Lane::small, 1}, 1);
  deliveries.add({Lane::small, 2}, 2);
  deliveries.add({Lane::large, 1}, 3);
  EXPECT_THAT(acknowledge(deliveries, {Lane::small, 1}), ElementsAre(1));
  EXPECT_THAT(deliveries.take_all(),
              ElementsAre(::testing::FieldsAre(2, Lane::small, 2), ::testing::FieldsAre(3, Lane::large, 1)));
  EXPECT_THAT(deliveries.take_all(), IsEmpty());
}

}  // namespace
}  // namespace peercore::node
