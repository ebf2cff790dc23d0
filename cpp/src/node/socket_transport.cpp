#include "peercore/node/socket_transport.hpp"

#include <netinet/in.h>

#include <cstring>
#include <utility>

#include "peercore/net/listener.hpp"
#include "peercore/node/relay.hpp"

namespace peercore::node {
namespace {

// Shared by the process; the link's handshake authenticates the peer. If it cannot be created, the other side finds no
// TLS and reports that.
std::shared_ptr<net::TlsContext> unverified_tls() {
  static const auto context = [] {
    net::TlsOptions options;
    options.verify = false;
    options.alpn.clear();
    return net::TlsContext::client(options);
  }();
  return context ? context.value() : nullptr;
}

}  // namespace

Result<Transport::Listening> SocketTransport::listen(const Endpoint& at, Accepted accepted) {
  const auto address = at.address();
  if (!address) {
    return address.error();
  }
  std::shared_ptr<net::TlsContext> tls;
  if (at.tls) {
    auto made = net::TlsContext::server({tls_certificate_, {}, {}, {}});
    if (!made) {
      return made.error();
    }
    tls = std::move(made).value();
  }
  auto on_stream = [this, accepted = std::move(accepted)](std::unique_ptr<net::Stream> stream,
                                                          const net::Address& from) {
    stream->attach(loop_.poller());
    accepted(std::move(stream), source_of(from));
  };
  auto opened = net::Listener::open_with_shortcut(loop_, address.value(), std::move(on_stream), tls, shared_memory_);
  if (!opened) {
    return opened.error();
  }
  auto listeners = std::make_shared<std::vector<std::unique_ptr<net::Listener>>>(std::move(opened).value());
  return Listening{Endpoint::of(listeners->front()->address(), at.tls), listeners};
}

Transport::Handle SocketTransport::dial(const Endpoint& to, const std::string& peer_id, Seconds deadline,
                                        Connected connected) {
  auto on_stream = [this, to, peer_id, connected = std::move(connected)](Result<std::unique_ptr<net::Stream>> stream) {
    if (!stream) {
      connected(stream.error());
    } else if (const std::string request = to.relay ? relay_request(peer_id) : "";
               to.relay && stream.value()->write(request).bytes != request.size()) {
      connected(Error{Errc::connect_failed, "cannot send the request to the relay at " + to.text()});
    } else {
      stream.value()->attach(loop_.poller());
      connected(std::unique_ptr<net::ByteStream>(std::move(stream).value()));
    }
  };
  return dialer_.dial({to.host, to.port, to.path, to.tls ? unverified_tls() : nullptr, {}, !to.tls && shared_memory_},
                      deadline, std::move(on_stream));
}

std::string source_of(const net::Address& address) {
  if (address.family() == AF_INET) {
    sockaddr_in v4{};
    std::memcpy(&v4, &address.storage, sizeof v4);
    return {reinterpret_cast<const char*>(&v4.sin_addr), sizeof v4.sin_addr};
  }
  if (address.family() == AF_INET6) {
    constexpr std::size_t kNetworkBytes = 8;
    sockaddr_in6 v6{};
    std::memcpy(&v6, &address.storage, sizeof v6);
    const std::string ip(reinterpret_cast<const char*>(&v6.sin6_addr), sizeof v6.sin6_addr);
    // A listener on [::] sees IPv4 clients as ::ffff:a.b.c.d, which would all be one network.
    return IN6_IS_ADDR_V4MAPPED(&v6.sin6_addr) ? ip.substr(ip.size() - sizeof(in_addr)) : ip.substr(0, kNetworkBytes);
  }
  return {};
}

}  // namespace peercore::node
