// A knock in virtual time, whose bytes arrive in any pieces, and are altered, added to or cut off on the way.
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <utility>

#include "byte_reader.hpp"
#include "fake_streams.hpp"
#include "peercore/node/knocks.hpp"

namespace peercore::fuzz {
namespace {

struct Side final : node::Transport {
  Side(VirtualTime& time, std::uint8_t number)
      : identity(identity_of(number)), knocks(time, *this, identity, verifier, config) {}

  static crypto::LinkIdentity identity_of(std::uint8_t number) {
    crypto::Seed seed;
    seed.bytes[0] = number;
    return crypto::LinkIdentity::create(crypto::KeyPair(seed), 0).value();
  }
  Result<Listening> listen(const node::Endpoint& /*at*/, Accepted /*accepted*/) override {
    return Errc::invalid_argument;
  }
  Handle dial(const node::Endpoint& /*to*/, const std::string& /*peer_id*/, Seconds /*deadline*/,
              Connected then) override {
    connected = std::move(then);
    return nullptr;
  }

  Client line;
  Connected connected;
  node::Config config;
  crypto::LinkIdentity identity;
  const std::string id = crypto::peer_id_of(identity.public_key());
  crypto::IdentityVerifier verifier{crypto::HashKey{}};
  node::Knocks knocks;
};

class Run {
 public:
  explicit Run(ByteReader& input) : input_(input), message_(std::size_t{input.byte()} * 62, 'm') {
    host_.knocks.set_handler([this](std::uint64_t number, const std::string& from, std::string_view request) {
      require(from == guest_.id && request == message_ && ++requests_ == 1, "only the true request arrives, once");
      unanswered_ = number;
    });
    const auto done = [this](const Result<std::string>& response) {
      require(response ? response.value() == message_ : disturbed_, "the true response arrives, unless disturbed");
      ++outcomes_;
    };
    require(guest_.knocks.knock({}, host_.id, message_, done).ok(), "the knock begins");
    guest_.connected(std::unique_ptr<net::ByteStream>(std::make_unique<Stream>(guest_.line)));
    guest_.line.received.erase(0, 1);  // as the node does
    host_.knocks.accept(std::make_unique<Stream>(host_.line), "source");
  }

  void step() {
    const bool to_host = input_.below(2) == 0;
    Client& to = (to_host ? host_ : guest_).line;
    std::string& on_the_way = (to_host ? guest_ : host_).line.received;
    const std::size_t action = input_.below(64);
    disturbed_ = disturbed_ || action < 3;
    if (action == 0 && !on_the_way.empty()) {
      on_the_way[0] = static_cast<char>(input_.byte());
    } else if (action == 1) {
      to.unread += static_cast<char>(input_.byte());
    }
    to.ended = to.ended || action == 2;
    to.full = action % 8 == 3;
    const std::size_t bytes = input_.byte() * (action / 4);
    to.unread += on_the_way.substr(0, bytes);
    on_the_way.erase(0, bytes);
    if (to.watcher != nullptr) {
      to.watcher->on_ready(false);
    }
    require(host_.knocks.respond(std::exchange(unanswered_, 0), message_).ok(), "the response fits");
  }

  void finish() {
    disturbed_ = true;
    time_.advance(host_.config.link.handshake_timeout);
    require(outcomes_ == 1 && guest_.line.closed && host_.line.closed, "the knock ends once, by its timeout");
  }

 private:
  ByteReader& input_;
  const std::string message_;
  VirtualTime time_;
  Side guest_{time_, 1};
  Side host_{time_, 2};
  std::uint64_t unanswered_ = 0;
  int requests_ = 0;
  int outcomes_ = 0;
  bool disturbed_ = false;
};

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  return peercore::fuzz::play<peercore::fuzz::Run>(data, size);
}
