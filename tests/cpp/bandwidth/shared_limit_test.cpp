#include "peercore/bandwidth/shared_limit.hpp"

#include <gtest/gtest.h>

#include <array>
#include <memory>

namespace peercore::bandwidth {
namespace {

// Sends pieces of one size while it has bytes left.
struct Sender {
  Sender(SharedLimit& limit, const Seconds& clock, std::size_t piece_bytes, std::size_t bytes)
      : share(limit, [this] { send(); }), now(clock), piece(piece_bytes), left(bytes) {}
  void send() {
    for (; left >= piece && share.may_send(urgent, now); left -= piece, sent += static_cast<double>(piece)) {
      share.charge(piece, now);
    }
  }

  SharedLimit::Share share;
  const Seconds& now;
  std::size_t piece;
  std::size_t left;
  double sent = 0;
  bool urgent = false;
};

class SharedLimitTest : public ::testing::Test {
 protected:
  SharedLimitTest() { limit.pacer().set_rate(1e6, now); }
  void run_until(Seconds end) {
    while (limit.next_time() <= end) {
      limit.serve(now = limit.next_time());
    }
  }

  Seconds now{0};
  SharedLimit limit;
};

TEST_F(SharedLimitTest, SendersShareEvenlyAndGetWhatOthersLeave) {
  Sender large(limit, now, 5000, 1'000'000'000);
  Sender small(limit, now, 100, 1'000'000'000);
  Sender modest(limit, now, 1000, 1'000'000);
  large.send();
  run_until(Seconds{10});  // alone, which is not held against it
  small.send();
  modest.send();
  run_until(Seconds{20});
  EXPECT_EQ(modest.sent, 1e6);
  EXPECT_NEAR(small.sent, 4.5e6, 0.03e6);
  EXPECT_NEAR(large.sent, 14.5e6, 0.03e6);
}

TEST_F(SharedLimitTest, AnUrgentSenderHasTheNextTurn) {
  std::array<std::unique_ptr<Sender>, 20> senders;
  for (auto& each : senders) {
    each = std::make_unique<Sender>(limit, now, 5000, 1'000'000'000);
    each->send();
  }
  run_until(Seconds{1});
  senders[3].reset();  // while it waits
  const double before = senders[0]->sent;
  senders[0]->urgent = true;
  senders[0]->send();
  limit.serve(now = limit.next_time());
  EXPECT_GT(senders[0]->sent, before);
}

}  // namespace
}  // namespace peercore::bandwidth
