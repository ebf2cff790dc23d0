#include "peercore/dht/server.hpp"

#include <netinet/in.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include <algorithm>
#include <utility>

namespace peercore::dht {
namespace {

constexpr std::size_t kBatch = 16;
// Above the longest message, 8,213 bytes and a seal. The rest of a longer datagram would be ignored anyway.
constexpr std::size_t kDatagramBytes = 8448;

union SocketAddress {
  sockaddr_in6 v6;
  sockaddr_in v4;
};

Endpoint endpoint_of(const SocketAddress& address, bool ipv6) {
  if (!ipv6) {
    return Endpoint::v4(ntohl(address.v4.sin_addr.s_addr), ntohs(address.v4.sin_port));
  }
  Endpoint endpoint{{}, ntohs(address.v6.sin6_port)};
  std::memcpy(endpoint.ip.data(), &address.v6.sin6_addr, endpoint.ip.size());
  return endpoint;
}

SocketAddress address_of(const Endpoint& endpoint, bool ipv6) {
  SocketAddress address{};
  if (ipv6) {
    address.v6.sin6_family = AF_INET6;
    address.v6.sin6_port = htons(endpoint.port);
    std::memcpy(&address.v6.sin6_addr, endpoint.ip.data(), endpoint.ip.size());
  } else {
    address.v4 = {AF_INET, htons(endpoint.port), {}, {}};
    std::memcpy(&address.v4.sin_addr, &endpoint.ip[12], 4);
  }
  return address;
}

}  // namespace

struct Server::Buffers {
  std::array<mmsghdr, kBatch> headers;
  std::array<iovec, kBatch> pieces;
  std::array<SocketAddress, kBatch> addresses;
  std::array<std::array<char, kDatagramBytes>, kBatch> received;

  void point(std::size_t i, char* bytes, std::size_t size) {
    pieces[i] = {bytes, size};
    headers[i] = {};
    headers[i].msg_hdr.msg_name = &addresses[i];
    headers[i].msg_hdr.msg_namelen = sizeof(SocketAddress);
    headers[i].msg_hdr.msg_iov = &pieces[i];
    headers[i].msg_hdr.msg_iovlen = 1;
  }
};

Server::Server(net::LoopDriver& loop, net::FileDescriptor socket, const Config& config, OnOutcomes on_outcomes)
    : loop_(loop),
      socket_(std::move(socket)),
      ipv6_(config.ipv6),
      node_(config, now()),
      on_outcomes_(std::move(on_outcomes)),
      buffers_(std::make_unique<Buffers>()) {}

Server::~Server() {
  loop_.poller().remove(socket_.get(), *this);
  loop_.cancel(timer_);
}

Result<void> Server::listen() {
  perform();
  return loop_.poller().add(socket_.get(), EPOLLIN, *this);
}

void Server::join(std::uint64_t ticket, const std::vector<Endpoint>& seeds) {
  node_.join(ticket, seeds, now());
  perform();
}

void Server::start(Command command) {
  node_.start(std::move(command), now());
  perform();
}

void Server::on_ready(std::uint32_t /*events*/) {
  Buffers& in = *buffers_;
  for (std::size_t i = 0; i < kBatch; ++i) {
    in.point(i, in.received[i].data(), kDatagramBytes);
  }
  const int count = ::recvmmsg(socket_.get(), in.headers.data(), kBatch, MSG_DONTWAIT, nullptr);
  const Time time = now();
  for (std::size_t i = 0; std::cmp_less(i, count); ++i) {
    node_.on_datagram(endpoint_of(in.addresses[i], ipv6_), {in.received[i].data(), in.headers[i].msg_len}, time);
  }
  perform();
}

void Server::on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) {
  node_.tick(now());
  perform();
}

void Server::perform() {
  std::vector<Datagram>& outgoing = node_.outgoing();
  for (std::size_t at = 0; at < outgoing.size();) {
    const std::size_t count = std::min(kBatch, outgoing.size() - at);
    for (std::size_t i = 0; i < count; ++i) {
      buffers_->addresses[i] = address_of(outgoing[at + i].to, ipv6_);
      buffers_->point(i, outgoing[at + i].bytes.data(), outgoing[at + i].bytes.size());
    }
    const int sent = ::sendmmsg(socket_.get(), buffers_->headers.data(), static_cast<unsigned>(count), MSG_DONTWAIT);
    at += static_cast<std::size_t>(std::max(sent, 1));  // one that cannot be sent is lost, as on the way
  }
  outgoing.clear();
  if (!node_.outcomes().empty()) {
    on_outcomes_(std::exchange(node_.outcomes(), {}));
  }
  // A timer that is too early stays: a needless tick costs less than moving it for every response.
  if (const Seconds due = node_.deadline(); !loop_.is_scheduled(timer_) || due < timer_due_) {
    loop_.cancel(timer_);
    timer_ = loop_.schedule(due, *this);
    timer_due_ = due;
  }
}

}  // namespace peercore::dht
