// The opening handshake on any bytes: it ends, stays within them, and does not depend on how they are split.

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "byte_reader.hpp"
#include "peercore/wire/websocket/endpoint.hpp"
#include "peercore/wire/websocket/handshake.hpp"

namespace peercore::fuzz {
namespace {

using namespace wire::websocket;

constexpr std::array<std::uint8_t, 16> kNonce = {'t', 'h', 'e', ' ', 's', 'a', 'm', 'p',
                                                 'l', 'e', ' ', 'n', 'o', 'n', 'c', 'e'};
const std::array<std::string, 2> kSubprotocols{"a", "b"};

ClientHandshake asked(std::string_view target) {
  ClientHandshake client(kNonce);
  std::string out;
  if (!client.append_request(out, "h", target, {}, kSubprotocols)) {
    require(out.empty(), "nothing is written for a request that is refused");
  }
  return client;
}

void check_client(std::string_view bytes, std::size_t split) {
  ClientHandshake whole = asked("/");
  const auto read = whole.read(bytes);
  ClientHandshake parts = asked("/");
  const auto first = parts.read(bytes.substr(0, split));
  if (first.ok() && first.value() == 0) {
    const auto second = parts.read(bytes);
    require(second.ok() == read.ok(), "splitting makes no difference");
    require(!read.ok() || second.value() == read.value(), "nor to where the frames begin");
  } else {
    require(first.ok() == read.ok(), "an early verdict is the verdict");
  }
  require(!read.ok() || read.value() <= bytes.size(), "the response lies within the bytes");
}

void check_server(std::string_view bytes, std::size_t split) {
  ServerHandshake whole;
  const auto read = whole.read(bytes);
  ServerHandshake parts;
  auto again = parts.read(bytes.substr(0, split));
  if (again.ok() && again.value() == 0) {
    again = parts.read(bytes);
  }
  require(again.ok() == read.ok(), "splitting makes no difference");
  if (!read.ok()) {
    require(parts.refusal_status() == whole.refusal_status(), "nor to the refusal");
    return;
  }
  require(again.value() == read.value() && read.value() <= bytes.size(), "nor to where the frames begin");
  require(read.value() != 0 || bytes.size() < kHandshakeBytes, "a request is bounded");
  if (read.value() != 0) {
    std::string out;
    whole.append_acceptance(out, whole.subprotocols().empty() ? "a" : whole.subprotocols().front());
    require(out.find("\r\n\r\n") == out.size() - 4, "a client adds no line to the response");
  }
}

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  using namespace peercore::fuzz;
  const std::string_view bytes(reinterpret_cast<const char*>(data), size);
  check_client(bytes, size / 2);
  check_server(bytes, size / 2);
  asked(bytes.substr(0, 64));
  if (const auto endpoint = parse_endpoint(bytes); endpoint.ok()) {
    require(endpoint.value().target.front() == '/', "a target begins with a slash");
    asked(endpoint.value().target);
  }
  return 0;
}
