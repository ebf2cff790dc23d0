#pragma once

#include <gtest/gtest.h>

#include "members/plain_records.hpp"

namespace peercore::members::testing {

inline constexpr Item kFirstAck{.kind = Kind::ack, .serial = 2};

/// The decider of member 0, which hears from member 1 unless another is named.
class MembershipTest : public ::testing::Test {
 protected:
  bool receive(const Item& item, std::uint64_t from = 1) {
    std::string frame;
    append(frame, item);
    return member.on_frame(id_of(from), frame);
  }
  void hear(const RecordPtr& record, Status status = Status::alive, std::uint32_t incarnation = 0,
            std::uint64_t from = 1) {
    const State state{record->rank, record->version, incarnation, 0, status};
    ASSERT_TRUE(receive({Kind::news, 0, record->id, state, record->bytes}, from));
  }
  void join() {
    hear(record_of(1));
    ASSERT_TRUE(receive({Kind::welcome}) && receive(kFirstAck));
  }
  void wait(int seconds) {
    for (int step = 0; step < 4 * seconds; ++step) {
      member.advance(now += Seconds{0.25});
      static_cast<void>(member.poll());
    }
  }
  [[nodiscard]] bool lists(std::uint64_t number) const { return member.table().find(id_of(number)) != nullptr; }
  [[nodiscard]] Status status(std::uint64_t number) const {
    return member.table().all().at(id_of(number)).state.status;
  }

  PlainMember member{record_of(0)};
  Seconds now{};
};

}  // namespace peercore::members::testing
