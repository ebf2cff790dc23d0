// Any frames from a peer with valid keys. The input is cut into records; a byte before each says how long it is.
// Whatever comes, the link ends with a named error or goes on, and memory stays within its bounds.

#include <cmath>
#include <cstdint>
#include <string>
#include <string_view>

#include "byte_reader.hpp"
#include "link/raw_peer.hpp"

namespace peercore::fuzz {
namespace {

using link::testing::RawPeer;
using link::testing::TestNode;

constexpr Seconds kNow{1000.0};
constexpr std::size_t kMaxMemory = std::size_t{8} << 20U;

void check(TestNode& node, const link::Link& link, const Result<void>& taken) {
  require(std::isfinite(link.shaper().rate(node.session())), "the estimate is a number");
  require(taken.ok() == !link.error().has_value(), "the error is kept");
  require(taken.ok() || link.ended(), "an error ends the link");
  require(taken.ok() || taken.error().code == Errc::link_protocol || taken.error().code == Errc::link_lost,
          "an error is one of a link");
  require(node.link_context().memory_bytes() <= kMaxMemory, "memory is bounded");
}

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  using namespace peercore::fuzz;
  // Making their keys takes longer than anything else here.
  static TestNode node(1, {.max_unfinished_bytes = kMaxMemory / 2});
  static TestNode peer_node(2);
  node.restart();
  node.messages.clear();
  require(node.session().send(peercore::link::testing::one_way("t", "waits")).ok(), "a message is taken");
  // A hole, and enough for probes, whose responses feed the estimators.
  const std::string large(20'000, 'x');
  const peercore::link::Message bulk{{}, 0, "t", large, peercore::link::Priority::background};
  require(node.session().send(bulk).ok() && node.session().cancel(node.session().send(bulk).value()),
          "it is cancelled");
  const auto link = node.connect(peercore::crypto::LinkHandshake::Role::initiator, kNow);
  RawPeer peer(peer_node, *link, kNow);
  ByteReader reader(data, size);
  if (reader.below(8) != 0) {
    check(node, *link, peer.make_hello());
    require(!peer.read().empty(), "a greeting is answered");
  }
  while (!reader.done() && !link->ended()) {
    std::string record(std::size_t{reader.byte()} + 1, '\0');
    for (char& byte : record) {
      byte = static_cast<char>(reader.byte());
    }
    if (record.size() == 0xFF) {  // one that is decrypted into the memory of an unfinished message
      record.resize(peercore::link::kMaxPlaintext / 2, 'x');
    }
    check(node, *link, peer.send(record));
    static_cast<void>(peer.read());
  }
  return 0;
}
