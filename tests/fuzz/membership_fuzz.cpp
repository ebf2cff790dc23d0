// Frames and link events from four peers. The input is one raw frame, and also a list of steps of six bytes each.

#include <cstdlib>

#include "members/plain_records.hpp"

namespace {

using namespace peercore::members;  // NOLINT(google-build-using-namespace)

void take_step(Membership& member, const std::uint8_t* step) {
  const Id peer = testing::id_of(1 + step[1] % 4U);
  const RecordPtr record = testing::record_of(step[2] % 6U, 1 + step[3] % 3U, step[3] / 64U, step[2] < 200, 128);
  const State state{record->rank, record->version, step[4] % 4U - 1, step[4], static_cast<Status>(1 + step[4] % 7)};
  std::string frame;
  switch (const int kind = step[0] % 18) {
    case 0:
      return member.on_link(peer, step[2] % 2 == 0);
    case 12:
      return member.on_refused(peer);
    case 13:
      return member.greet(peer);
    case 14:
      return member.expel(record->id);
    case 15:
      return member.remember(record);
    case 16:
      return member.resume();
    case 17:
      return member.set_disconnected(peer, step[2] % 2 == 0);
    default:
      append(frame,
             {static_cast<Kind>(kind), step[3], record->id, state, step[1] < 200 ? record->bytes : "", step[4] + 2U});
      static_cast<void>(member.on_frame(peer, frame));
  }
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  testing::PlainMember member(testing::record_of(0));
  static_cast<void>(member.on_frame(testing::id_of(1), std::string(data, data + size)));
  peercore::Seconds now{};
  for (std::size_t at = 0; at + 6 <= size; at += 6) {
    take_step(member, data + at);
    for (int polls = data[at + 5] % 16; polls > 0; --polls) {
      member.advance(now += peercore::Seconds{data[at + 5] / 8.0});
      for (const auto& [peer, frame] : member.poll().frames) {
        if (!parse(frame)) {
          std::abort();
        }
      }
    }
  }
  if (member.own().state.status != Status::alive) {
    std::abort();
  }
  return 0;
}
