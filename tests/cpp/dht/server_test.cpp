#include "peercore/dht/server.hpp"

#include <gtest/gtest.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include <future>

#include "dht/network.hpp"
#include "peercore/net/loop_thread.hpp"

namespace peercore::dht::testing {
namespace {

TEST(DhtServer, TwoJoinOverLoopback) {
  const auto thread = net::LoopThread::start().value();
  std::vector<std::unique_ptr<Server>> servers;
  std::promise<bool> joined;
  thread->call([&] {
    sockaddr_in address{};
    for (std::uint64_t i = 0; i < 2; ++i) {
      FileDescriptor socket(::socket(AF_INET, SOCK_DGRAM, 0));
      address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}, {}};
      socklen_t size = sizeof address;
      EXPECT_EQ(::bind(socket.get(), reinterpret_cast<sockaddr*>(&address), size), 0);
      EXPECT_EQ(::getsockname(socket.get(), reinterpret_cast<sockaddr*>(&address), &size), 0);
      const Config config{{i, i}, {}, true, false, {}};
      servers.push_back(std::make_unique<Server>(thread->loop(), std::move(socket), config, [&](const auto& outcomes) {
        if (outcomes[0].ticket == 1) {
          joined.set_value(outcomes[0].ok);
        }
      }));
      EXPECT_TRUE(servers.back()->listen());
    }
    servers[0]->join(1, {Endpoint::v4(INADDR_LOOPBACK, ntohs(address.sin_port))});
  });
  EXPECT_TRUE(joined.get_future().get());
  thread->call([&] { servers.clear(); });
}

}  // namespace
}  // namespace peercore::dht::testing
