#include "peercore/dht/server.hpp"

#include <netinet/in.h>
#include <sys/socket.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "peercore/base/platform/control_messages.hpp"
#include "peercore/base/platform/sockets.hpp"

namespace peercore::dht {

union SocketAddress {
  sockaddr_in6 v6;
  sockaddr_in v4;
};

namespace {

constexpr std::size_t kBatch = 16;
// Above the longest message, 8,213 bytes and a seal. The rest of a longer datagram would be ignored anyway.
constexpr std::size_t kDatagramBytes = 8448;
constexpr unsigned kControlBytes = 128;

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
    address.v4 = {};
    address.v4.sin_family = AF_INET;
    address.v4.sin_port = htons(endpoint.port);
    std::memcpy(&address.v4.sin_addr, &endpoint.ip[12], 4);
  }
  return address;
}

}  // namespace

struct Server::Buffers {
  std::array<platform::DatagramHeader, kBatch> headers;
  std::array<iovec, kBatch> pieces;
  std::array<SocketAddress, kBatch> addresses;
  std::array<std::array<char, kDatagramBytes>, kBatch> received;
  alignas(cmsghdr) std::array<std::array<char, kControlBytes>, kBatch> controls;
  std::vector<Endpoint> sources;  ///< the own address for each outgoing datagram; missing or empty: the system's choice

  void point(std::size_t i, char* bytes, std::size_t size) {
    pieces[i] = {bytes, size};
    headers[i] = {};
    headers[i].message.msg_name = &addresses[i];
    headers[i].message.msg_namelen = sizeof(SocketAddress);
    headers[i].message.msg_iov = &pieces[i];
    headers[i].message.msg_iovlen = 1;
    headers[i].message.msg_control = controls[i].data();
  }

  std::span<platform::DatagramHeader> for_receiving() {
    for (std::size_t i = 0; i < kBatch; ++i) {
      point(i, received[i].data(), kDatagramBytes);
      headers[i].message.msg_controllen = kControlBytes;
    }
    return headers;
  }

  [[nodiscard]] std::string_view datagram(std::size_t i) const { return {received[i].data(), headers[i].size}; }

  [[nodiscard]] Endpoint destination(std::size_t i, bool ipv6) const {
    const msghdr& message = headers[i].message;
    SocketAddress address{};
    if (ipv6) {
      address.v6.sin6_addr = platform::read_control<in6_pktinfo>(message, IPPROTO_IPV6, IPV6_PKTINFO).ipi6_addr;
    } else {
      address.v4 = {};
      address.v4.sin_addr = platform::read_control<in_pktinfo>(message, IPPROTO_IP, IP_PKTINFO).ipi_spec_dst;
    }
    return endpoint_of(address, ipv6);
  }

  void send_from(std::size_t i, const Endpoint& source, bool ipv6) {
    const SocketAddress address = address_of(source, ipv6);
    if (!ipv6) {
      const in_pktinfo info{0, address.v4.sin_addr, {}};
      platform::write_control(headers[i].message, IPPROTO_IP, IP_PKTINFO, &info, sizeof info);
    } else if (!IN6_IS_ADDR_LINKLOCAL(&address.v6.sin6_addr)) {  // which would need its interface too
      const in6_pktinfo info{address.v6.sin6_addr, 0};
      platform::write_control(headers[i].message, IPPROTO_IPV6, IPV6_PKTINFO, &info, sizeof info);
    }
  }
};

Server::Server(net::LoopDriver& loop, FileDescriptor socket, const Config& config, OnOutcomes on_outcomes)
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
  // ICMP errors tell at once of a node that has ended.
  platform::keep_bounced_datagrams(socket_.get(), ipv6_);
  const int on = 1;
  ::setsockopt(socket_.get(), ipv6_ ? IPPROTO_IPV6 : IPPROTO_IP, ipv6_ ? IPV6_RECVPKTINFO : IP_PKTINFO, &on, sizeof on);
  perform();
  return loop_.poller().add(socket_.get(), net::kReadable, *this);
}

void Server::join(std::uint64_t ticket, const std::vector<Endpoint>& seeds) {
  node_.join(ticket, seeds, now());
  perform();
}

void Server::start(Command command) {
  node_.start(std::move(command), now());
  perform();
}

void Server::on_ready(std::uint32_t events) {
  const Time time = now();
  Buffers& in = *buffers_;
  if ((events & net::kError) != 0) {
    const std::size_t count = platform::receive_bounced_datagrams(socket_.get(), in.for_receiving());
    for (std::size_t i = 0; i < count; ++i) {
      if (platform::says_unreachable(in.headers[i], ipv6_)) {
        node_.on_refused(in.datagram(i), time);
      }
    }
  }
  const std::size_t count = platform::receive_datagrams(socket_.get(), in.for_receiving());
  for (std::size_t i = 0; i < count; ++i) {
    const Endpoint from = endpoint_of(in.addresses[i], ipv6_);
    node_.on_datagram(from, in.datagram(i), time);
    // On a host with several addresses, the asker's NAT or firewall admits only a response from the one that it asked.
    for (std::size_t at = in.sources.size(); at < node_.outgoing().size(); ++at) {
      in.sources.push_back(node_.outgoing()[at].to == from ? in.destination(i, ipv6_) : Endpoint{});
    }
  }
  perform();
}

void Server::on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) {
  node_.tick(now());
  perform();
}

void Server::perform() {
  std::vector<Datagram>& outgoing = node_.outgoing();
  for (std::size_t at = 0, failures = 0; at < outgoing.size();) {
    const std::size_t count = std::min(kBatch, outgoing.size() - at);
    for (std::size_t i = 0; i < count; ++i) {
      buffers_->addresses[i] = address_of(outgoing[at + i].to, ipv6_);
      buffers_->point(i, outgoing[at + i].bytes.data(), outgoing[at + i].bytes.size());
      buffers_->headers[i].message.msg_namelen = ipv6_ ? sizeof(sockaddr_in6) : sizeof(sockaddr_in);  // macOS insists
      if (at + i < buffers_->sources.size() && buffers_->sources[at + i] != Endpoint{}) {
        buffers_->send_from(i, buffers_->sources[at + i], ipv6_);
      }
    }
    const std::size_t sent = platform::send_datagrams(socket_.get(), std::span(buffers_->headers).first(count));
    // A failure may only report an ICMP error for an earlier datagram. After the second it is lost, as on the way.
    if (sent > 0 || ++failures == 2) {
      at += std::max<std::size_t>(sent, 1);
      failures = 0;
    }
  }
  outgoing.clear();
  buffers_->sources.clear();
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
