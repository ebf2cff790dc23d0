#include "peercore/dht/server.hpp"

#include <linux/errqueue.h>
#include <netinet/in.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include <algorithm>
#include <cerrno>
#include <utility>

namespace peercore::dht {

union SocketAddress {
  sockaddr_in6 v6;
  sockaddr_in v4;
};

namespace {

constexpr std::size_t kBatch = 16;
// Above the longest message, 8,213 bytes and a seal. The rest of a longer datagram would be ignored anyway.
constexpr std::size_t kDatagramBytes = 8448;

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

template <class Info>
void write_control(msghdr& header, int level, int type, const Info& info) {
  header.msg_controllen = CMSG_SPACE(sizeof info);
  cmsghdr* const control = CMSG_FIRSTHDR(&header);
  control->cmsg_len = CMSG_LEN(sizeof info);
  control->cmsg_level = level;
  control->cmsg_type = type;
  std::memcpy(CMSG_DATA(control), &info, sizeof info);
}

}  // namespace

struct Server::Buffers {
  std::array<mmsghdr, kBatch> headers;
  std::array<iovec, kBatch> pieces;
  std::array<SocketAddress, kBatch> addresses;
  std::array<std::array<char, kDatagramBytes>, kBatch> received;
  alignas(cmsghdr) std::array<std::array<char, 128>, kBatch> controls;
  std::vector<Endpoint> sources;  ///< the own address for each outgoing datagram; missing or empty: the system's choice

  void point(std::size_t i, char* bytes, std::size_t size) {
    pieces[i] = {bytes, size};
    headers[i] = {};
    headers[i].msg_hdr.msg_name = &addresses[i];
    headers[i].msg_hdr.msg_namelen = sizeof(SocketAddress);
    headers[i].msg_hdr.msg_iov = &pieces[i];
    headers[i].msg_hdr.msg_iovlen = 1;
    headers[i].msg_hdr.msg_control = controls[i].data();
  }

  std::size_t receive(int socket, int flags) {
    for (std::size_t i = 0; i < kBatch; ++i) {
      point(i, received[i].data(), kDatagramBytes);
      headers[i].msg_hdr.msg_controllen = controls[i].size();
    }
    return static_cast<std::size_t>(
        std::max(0, ::recvmmsg(socket, headers.data(), kBatch, flags | MSG_DONTWAIT, nullptr)));
  }

  [[nodiscard]] std::string_view datagram(std::size_t i) const { return {received[i].data(), headers[i].msg_len}; }

  // Zeros if the datagram came without it.
  template <class Info>
  [[nodiscard]] Info read_control(std::size_t i, int level, int type) {
    Info info{};
    msghdr* const header = &headers[i].msg_hdr;
    for (cmsghdr* each = CMSG_FIRSTHDR(header); each != nullptr; each = CMSG_NXTHDR(header, each)) {
      if (each->cmsg_level == level && each->cmsg_type == type && each->cmsg_len >= CMSG_LEN(sizeof info)) {
        std::memcpy(&info, CMSG_DATA(each), sizeof info);
      }
    }
    return info;
  }

  // Other errors, such as a smaller MTU on the path, say nothing about the node.
  [[nodiscard]] bool says_unreachable(std::size_t i, bool ipv6) {
    const auto error = ipv6 ? read_control<sock_extended_err>(i, IPPROTO_IPV6, IPV6_RECVERR)
                            : read_control<sock_extended_err>(i, IPPROTO_IP, IP_RECVERR);
    return error.ee_errno == ECONNREFUSED || error.ee_errno == EHOSTUNREACH;
  }

  [[nodiscard]] Endpoint destination(std::size_t i, bool ipv6) {
    SocketAddress address{};
    if (ipv6) {
      address.v6.sin6_addr = read_control<in6_pktinfo>(i, IPPROTO_IPV6, IPV6_PKTINFO).ipi6_addr;
    } else {
      address.v4 = {AF_INET, 0, read_control<in_pktinfo>(i, IPPROTO_IP, IP_PKTINFO).ipi_spec_dst, {}};
    }
    return endpoint_of(address, ipv6);
  }

  void send_from(std::size_t i, const Endpoint& source, bool ipv6) {
    const SocketAddress address = address_of(source, ipv6);
    if (!ipv6) {
      write_control(headers[i].msg_hdr, IPPROTO_IP, IP_PKTINFO, in_pktinfo{0, address.v4.sin_addr, {}});
    } else if (!IN6_IS_ADDR_LINKLOCAL(&address.v6.sin6_addr)) {  // which would need its interface too
      write_control(headers[i].msg_hdr, IPPROTO_IPV6, IPV6_PKTINFO, in6_pktinfo{address.v6.sin6_addr, 0});
    }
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
  // ICMP errors tell at once of a node that has ended.
  const int on = 1;
  ::setsockopt(socket_.get(), IPPROTO_IP, IP_RECVERR, &on, sizeof on);
  if (ipv6_) {
    ::setsockopt(socket_.get(), IPPROTO_IPV6, IPV6_RECVERR, &on, sizeof on);
  }
  ::setsockopt(socket_.get(), ipv6_ ? IPPROTO_IPV6 : IPPROTO_IP, ipv6_ ? IPV6_RECVPKTINFO : IP_PKTINFO, &on, sizeof on);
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

void Server::on_ready(std::uint32_t events) {
  const Time time = now();
  Buffers& in = *buffers_;
  if ((events & EPOLLERR) != 0) {
    for (std::size_t i = 0, count = in.receive(socket_.get(), MSG_ERRQUEUE); i < count; ++i) {
      if (in.says_unreachable(i, ipv6_)) {
        node_.on_refused(in.datagram(i), time);
      }
    }
  }
  for (std::size_t i = 0, count = in.receive(socket_.get(), 0); i < count; ++i) {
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
      if (at + i < buffers_->sources.size() && buffers_->sources[at + i] != Endpoint{}) {
        buffers_->send_from(i, buffers_->sources[at + i], ipv6_);
      }
    }
    const int sent = ::sendmmsg(socket_.get(), buffers_->headers.data(), static_cast<unsigned>(count), MSG_DONTWAIT);
    // A failure may only report an ICMP error for an earlier datagram. After the second it is lost, as on the way.
    if (sent > 0 || ++failures == 2) {
      at += static_cast<std::size_t>(std::max(sent, 1));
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
