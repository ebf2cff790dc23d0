#include "peercore/net/proxy_tunnel.hpp"

#include <array>

#include "peercore/wire/http/request_writer.hpp"
#include "peercore/wire/http/url.hpp"

namespace peercore::net {

std::string HttpProxy::text() const { return wire::http::host_text(host) + ":" + std::to_string(port); }

ProxyTunnel::ProxyTunnel(ByteStream& stream, const HttpProxy& proxy, std::string_view authority)
    : stream_(stream),
      authority_(authority),
      unsent_(wire::http::connect_request(authority, proxy.user_agent, proxy.authorization)),
      failure_{.address = proxy.text()} {
  parser_.expect(/*head_request=*/true);  // a tunnel follows the head, and the body of a refusal is not needed
}

Result<ProxyTunnel::Progress> ProxyTunnel::step() {
  while (!unsent_.empty()) {
    const ByteStream::Io io = stream_.write(unsent_);
    if (io.kind == ByteStream::Io::Kind::would_block) {
      return Progress::writing;
    }
    if (io.kind != ByteStream::Io::Kind::done) {
      return failed(Errc::connection_lost, stream_.error().message());
    }
    unsent_.erase(0, io.bytes);
  }
  return read_response();
}

// One read for each step, so that a proxy that never stops sending cannot hold up the loop.
Result<ProxyTunnel::Progress> ProxyTunnel::read_response() {
  constexpr std::size_t kReadBytes = 4096;
  std::array<char, kReadBytes> buffer{};
  const ByteStream::Io io = stream_.read(buffer.data(), buffer.size());
  switch (io.kind) {
    case ByteStream::Io::Kind::would_block:
      return Progress::reading;
    case ByteStream::Io::Kind::closed:
      return failed(Errc::connection_lost, "it closed the connection");
    case ByteStream::Io::Kind::failed:
      return failed(Errc::connection_lost, stream_.error().message());
    case ByteStream::Io::Kind::done:
      break;
  }
  unparsed_.append(buffer.data(), io.bytes);
  const auto parsed = parser_.next(unparsed_);
  if (!parsed) {
    return failed(parsed.error().code, parsed.error().message());
  }
  if (parsed.value().event == wire::http::ResponseParser::Event::head) {
    return on_head(parser_.head());
  }
  unparsed_.erase(0, parsed.value().consumed);
  return Progress::reading;
}

Result<ProxyTunnel::Progress> ProxyTunnel::on_head(const wire::http::ResponseHead& head) {
  if (head.status >= 200 && head.status < 300) {
    return Progress::open;
  }
  failure_.status = head.status;
  failure_.reason = head.reason;
  failure_.fields = head.field_lines();
  // The reason phrase is left out, since it may quote the request or be in any encoding.
  return failed(Errc::connect_failed, "it responded with status " + std::to_string(head.status));
}

Error ProxyTunnel::failed(Errc code, const std::string& reason) const {
  return {code, "the proxy at " + failure_.address + " opened no tunnel to " + authority_ + " (" + reason + ")"};
}

}  // namespace peercore::net
