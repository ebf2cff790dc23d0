#include "peercore/net/doorbell.hpp"

#include <gtest/gtest.h>
#include <poll.h>

#include <functional>
#include <string>
#include <utility>

#include "net/failing_calls.hpp"
#include "net/socket_pair.hpp"

namespace peercore::net::testing {
namespace {

class Reader final : public Poller::Handler {
 public:
  int calls = 0;
  std::function<void()> then = [] {};

  void on_ready(std::uint32_t events) override {
    EXPECT_EQ(events, kReadable);
    ++calls;
    then();
  }
};

class DoorbellTest : public ::testing::Test {
 protected:
  struct Link {
    SocketPair sockets;
    FileDescriptor memory;
    std::unique_ptr<SharedChannel> ours = SharedChannel::create(SystemCalls::real(), memory);
    std::unique_ptr<SharedChannel> theirs = SharedChannel::open(memory);
    Reader reader;

    [[nodiscard]] int fd() const { return sockets.ours.get(); }
    void read() const { static_cast<void>(ours->consume(ours->read().value().size())); }
  };

  std::unique_ptr<Poller> poller_ = std::move(Poller::create()).value();
  std::unique_ptr<Doorbell> bell_ = std::move(Doorbell::create(*poller_, SystemCalls::real())).value();

  void add(Link& link) {
    ASSERT_TRUE(poller_->add(link.fd(), kReadable, link.reader));
    bell_->add(*link.ours, link.fd());
  }
  [[nodiscard]] bool rings() const {
    pollfd one{poller_->fd(), POLLIN, 0};
    return ::poll(&one, 1, 0) == 1;
  }
};

TEST_F(DoorbellTest, TellsWhoeverWaitsForTheSocket) {
  Link link;
  add(link);
  EXPECT_EQ(bell_->dispatch(), 0U);
  EXPECT_TRUE(link.theirs->write("x"));
  EXPECT_EQ(bell_->dispatch(), 1U);
  EXPECT_EQ(link.reader.calls, 1);
  EXPECT_FALSE(bell_->rest()) << "nobody has read it";
  link.read();
  EXPECT_TRUE(bell_->rest());
  EXPECT_EQ(bell_->dispatch(), 0U);
}

TEST_F(DoorbellTest, ARingWakesTheLoopUntilItIsSeen) {
  Link link;
  add(link);
  EXPECT_TRUE(bell_->rest());
  EXPECT_TRUE(link.theirs->write("x")->wake);
  EXPECT_FALSE(rings());
  Doorbell::ring(bell_->fd());
  EXPECT_TRUE(rings());
  EXPECT_EQ(poller_->dispatch(10), 1U);
  EXPECT_FALSE(rings());
  Doorbell::ring(bell_->fd());
  EXPECT_TRUE(rings());
}

TEST_F(DoorbellTest, WhoWantsNothingIsToldNothing) {
  Link link;
  add(link);
  EXPECT_TRUE(link.theirs->write("x"));
  ASSERT_TRUE(poller_->modify(link.fd(), 0, link.reader));
  EXPECT_EQ(bell_->dispatch(), 0U);
  EXPECT_TRUE(bell_->rest());
  poller_->remove(link.fd(), link.reader);
  EXPECT_EQ(bell_->dispatch(), 0U);
  EXPECT_TRUE(bell_->rest());
  EXPECT_EQ(link.reader.calls, 0);
}

TEST_F(DoorbellTest, AHandlerMayEndTheOthers) {
  Link first;
  Link second;
  add(first);
  add(second);
  EXPECT_TRUE(first.theirs->write("x"));
  EXPECT_TRUE(second.theirs->write("x"));
  first.reader.then = [&] { bell_->remove(*second.ours); };
  EXPECT_EQ(bell_->dispatch(), 2U);
  EXPECT_EQ(first.reader.calls, 1);
  EXPECT_EQ(second.reader.calls, 0);
}

TEST_F(DoorbellTest, WithoutADescriptorThereIsNone) {
  for (const std::size_t at : {0U, 1U}) {
    FailingCalls calls;
    const auto poller = std::move(Poller::create(calls)).value();
    calls.fail_at = calls.made + at;
    EXPECT_EQ(Doorbell::create(*poller, calls).error().code, Errc::connect_failed);
  }
}

}  // namespace
}  // namespace peercore::net::testing
