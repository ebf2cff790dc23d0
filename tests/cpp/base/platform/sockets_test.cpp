#include "peercore/base/platform/sockets.hpp"

#include <arpa/inet.h>
#include <fcntl.h>
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <netinet/tcp.h>

#include <array>
#include <string>

#include "base/platform/readable.hpp"
#include "peercore/base/file_descriptor.hpp"
#include "peercore/base/platform/control_messages.hpp"

namespace peercore::platform {
namespace {

using peercore::testing::becomes_readable;

struct LoopbackSocket {
  explicit LoopbackSocket(int type) : fd(open_socket(AF_INET, type, 0)) {
    address.sin_family = AF_INET;
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    socklen_t size = sizeof address;
    EXPECT_EQ(::bind(fd.get(), name(), size), 0);
    EXPECT_EQ(::getsockname(fd.get(), name(), &size), 0);
  }
  sockaddr* name() { return reinterpret_cast<sockaddr*>(&address); }

  FileDescriptor fd;
  sockaddr_in address{};
};

TEST(PlatformSockets, NewSocketsAreNonBlockingAndClosedOnExec) {
  LoopbackSocket listener(SOCK_STREAM);
  ASSERT_EQ(::listen(listener.fd.get(), 1), 0);
  const FileDescriptor client(open_socket(AF_INET, SOCK_STREAM, 0));
  static_cast<void>(::connect(client.get(), listener.name(), sizeof listener.address));
  ASSERT_TRUE(becomes_readable(listener.fd.get()));
  const FileDescriptor accepted(accept_socket(listener.fd.get(), nullptr, nullptr));
  for (const int fd : {client.get(), accepted.get()}) {
    ASSERT_GE(fd, 0);
    EXPECT_NE(::fcntl(fd, F_GETFD) & FD_CLOEXEC, 0);
    EXPECT_NE(::fcntl(fd, F_GETFL) & O_NONBLOCK, 0);
  }
}

TEST(PlatformSockets, KeepaliveProbesBeginAfterAMinute) {
  const FileDescriptor socket(open_socket(AF_INET, SOCK_STREAM, 0));
  for (const auto& [name, value] : tcp_timer_options()) {
    ::setsockopt(socket.get(), IPPROTO_TCP, name, &value, sizeof value);
  }
  int idle_s = 0;
  socklen_t size = sizeof idle_s;
  ASSERT_EQ(::getsockopt(socket.get(), IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, &size), 0);
  EXPECT_EQ(idle_s, 60);
}

TEST(PlatformSockets, DatagramsGoInBatchesWithTheirControlMessages) {
  LoopbackSocket sender(SOCK_DGRAM);
  LoopbackSocket receiver(SOCK_DGRAM);
  const int on = 1;
  ASSERT_EQ(::setsockopt(receiver.fd.get(), IPPROTO_IP, IP_PKTINFO, &on, sizeof on), 0);
  std::array<std::string, 2> texts{"a", "bcd"};
  std::array<iovec, 2> pieces{};
  std::array<DatagramHeader, 2> headers{};
  for (std::size_t i = 0; i < texts.size(); ++i) {
    pieces.at(i) = {texts.at(i).data(), texts.at(i).size()};
    headers.at(i).message.msg_name = &receiver.address;
    headers.at(i).message.msg_namelen = sizeof receiver.address;
    headers.at(i).message.msg_iov = &pieces.at(i);
    headers.at(i).message.msg_iovlen = 1;
  }
  ASSERT_EQ(send_datagrams(sender.fd.get(), headers), 2U);

  for (const std::string& text : texts) {
    std::array<char, 16> bytes{};
    alignas(cmsghdr) std::array<char, 128> control{};
    iovec piece{bytes.data(), bytes.size()};
    DatagramHeader header{};
    header.message.msg_iov = &piece;
    header.message.msg_iovlen = 1;
    header.message.msg_control = control.data();
    header.message.msg_controllen = sizeof control;
    ASSERT_TRUE(becomes_readable(receiver.fd.get()));
    ASSERT_EQ(receive_datagrams(receiver.fd.get(), {&header, 1}), 1U);
    EXPECT_EQ(std::string(bytes.data(), header.size), text);
    EXPECT_EQ(read_control<in_pktinfo>(header.message, IPPROTO_IP, IP_PKTINFO).ipi_addr.s_addr, htonl(INADDR_LOOPBACK));
  }
  EXPECT_EQ(receive_datagrams(receiver.fd.get(), headers), 0U);
}

}  // namespace
}  // namespace peercore::platform
