// A relay in virtual time, and clients that send it anything, in any pieces, or replay what it has told them.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "byte_reader.hpp"
#include "fake_streams.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/link_identity.hpp"
#include "peercore/node/relay.hpp"

namespace peercore::fuzz {
namespace {

constexpr std::size_t kMaxClients = 16;
constexpr std::size_t kMaxConnections = 2;
constexpr std::size_t kTokenDigits = 64;

class Listener final : public node::Transport {
 public:
  explicit Listener(Accepted& accepted) : accepted_(accepted) {}
  Result<Listening> listen(const node::Endpoint& at, Accepted accepted) override {
    accepted_ = std::move(accepted);
    return Listening{at, nullptr};
  }
  Handle dial(const node::Endpoint& /*to*/, const std::string& /*peer_id*/, Seconds /*deadline*/,
              Connected /*connected*/) override {
    require(false, "a relay without configured peers dials nothing");
    return nullptr;
  }

 private:
  Accepted& accepted_;
};

class Run {
 public:
  explicit Run(ByteReader& input) : input_(input), relay_(time_, std::make_unique<Listener>(accept_), config()) {
    require(relay_.listen({"relay", 1, {}}).ok() && relay_.allow(holder_).ok(), "the relay starts");
  }

  void step() {
    const std::size_t number = input_.below(kMaxClients);
    while (clients_.size() <= number) {
      accept_(std::make_unique<Stream>(*clients_.emplace_back(std::make_unique<Client>())), "source");
    }
    Client& client = *clients_[number];
    act(client);
    if (client.watcher != nullptr) {
      client.watcher->on_ready(false);
    }
    require(relay_.connections() <= kMaxConnections && relay_.reservations() <= 1, "the limits hold");
  }

  void finish() {
    while (time_.timers().next()) {  // a relayed connection with a rate limit needs many rounds
      time_.advance(config().max_idle);
    }
    require(relay_.connections() == 0 && relay_.reservations() == 0, "nothing outlives its timeout");
    require(std::all_of(clients_.begin(), clients_.end(), [](const auto& each) { return each->closed; }),
            "every connection is closed in the end");
  }

 private:
  static node::Relay::Config config() {
    node::Relay::Config made;
    made.max_connections_per_peer = kMaxConnections;
    made.max_bytes_per_second = 1000;
    made.max_waiting_per_source = kMaxClients / 2;
    return made;
  }

  /// What follows the last `word` that the relay has said to a client.
  static std::string token_after(const Client& client, std::string_view word) {
    const std::size_t at = client.received.rfind(word);
    return at == std::string::npos ? std::string() : client.received.substr(at + word.size(), kTokenDigits);
  }

  void act(Client& client) {
    switch (input_.below(9)) {
      case 0:
        client.unread += "peercore lease 1 " + holder_ + "\n";
        break;
      case 1: {
        const std::string name(32, static_cast<char>(input_.below(8)));
        const auto signature = key_.sign("peercore lease 1 " + token_after(client, "challenge ") + name);
        client.unread.append(crypto::view_of(key_.public_key())).append(crypto::view_of(signature)).append(name);
        client.proved = true;
        break;
      }
      case 2:
        client.unread += node::relay_request(holder_);
        break;
      case 3:
        client.unread += "peercore fetch 1 " + token_after(*clients_[input_.byte() % clients_.size()], "call ") + "\n";
        break;
      case 4:
        for (int left = input_.byte(); left > 0; --left) {
          client.unread += static_cast<char>(input_.byte());
        }
        break;
      case 5:
        client.ended = true;
        break;
      case 6:
        client.full = !client.full;
        break;
      case 7:
        time_.advance(Seconds{input_.byte() / 8.0});
        break;
      default:  // only lets the relay read
        break;
    }
  }

  ByteReader& input_;
  const crypto::KeyPair key_{crypto::Seed{}};
  const std::string holder_ = crypto::peer_id_of(key_.public_key());
  VirtualTime time_;
  std::vector<std::unique_ptr<Client>> clients_;
  node::Transport::Accepted accept_;
  node::Relay relay_;
};

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  return peercore::fuzz::play<peercore::fuzz::Run>(data, size);
}
