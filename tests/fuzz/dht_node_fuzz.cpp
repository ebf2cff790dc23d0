// A node among peers that send, answer and keep silent at will: every command ends once, the store keeps its limit, and
// a source that never answers gets at most three times its bytes and no place in the table.

#include <set>

#include "byte_reader.hpp"
#include "dht/network.hpp"

namespace peercore::dht {
namespace {

using fuzz::ByteReader;
using fuzz::require;
using testing::kEpoch;
using testing::Network;

constexpr std::size_t kTotalBytes = 20'000;

const std::vector<std::string>& values() {
  static const std::vector<std::string> all = [] {
    std::vector made{testing::text("v"), testing::text(std::string(3000, 'x'))};
    for (unsigned i = 0; i < 4; ++i) {
      made.push_back(sign_record(testing::key_pair(i / 2), i, kEpoch + 900, "body"));
      made.push_back(sign_page(testing::key_pair(i), "ocr", kEpoch + 900));
    }
    return made;
  }();
  return all;
}

class Run {
 public:
  explicit Run(ByteReader& input) : in_(input), node_({{1, 2}, {}, true, true, {8'000, kTotalBytes}}, now()) {}

  void step() {
    const Contact peer = contact();
    const std::string& value = values()[in_.byte() % values().size()];
    const auto parsed = SignedValue::parse(value);
    const Id key = parsed && in_.below(4) > 0 ? parsed->key : Id{in_.below(16)};
    const std::string request = write_request(
        {in_.below(2) == 0 ? Token{} : as_hand_over({}), static_cast<Method>(in_.below(5)), peer.id, key, value});
    switch (in_.below(12)) {
      case 0:
        pending_.insert(++tickets_);
        node_.start({tickets_, static_cast<Action>(in_.below(4)), key, value}, now());
        break;
      case 1:
        pending_.insert(++tickets_);
        node_.join(tickets_, {peer.endpoint}, now());
        break;
      case 2:
        now_ += Seconds(in_.below(32) == 0 ? 1000 : 0.1 * in_.below(16));
        node_.tick(now());
        break;
      case 3:
        node_.on_datagram(peer.endpoint, request, now());
        break;
      case 4:
        credit_ += Node::kAmplification * (request.size() - value.size());
        node_.on_datagram(mute_, std::string_view(request).substr(0, request.size() - value.size()), now());
        break;
      default:
        answer(peer, value);
    }
    drain();
  }

  void finish() {
    for (const Seconds end = now_ + Seconds(600); !pending_.empty(); drain()) {
      now_ = std::max(now_, node_.deadline());
      require(now_ < end, "every command ends");
      node_.tick(now());
    }
  }

 private:
  [[nodiscard]] Time now() const { return {now_, now_ + Seconds(kEpoch)}; }
  Contact contact() { return {{in_.byte()}, Network::endpoint(in_.below(64))}; }

  void answer(const Contact& peer, const std::string& value) {
    if (asked_.empty()) {
      return;
    }
    const Datagram asked = asked_[asked_.size() - 1 - in_.below(32) % asked_.size()];
    if (in_.below(8) == 0) {
      node_.on_refused(std::string_view(asked.bytes).substr(0, in_.byte()), now());
      return;
    }
    const Request request = std::get<Request>(parse_datagram(asked.bytes));
    std::vector<Contact> contacts(in_.below(8));
    std::generate(contacts.begin(), contacts.end(), [&] { return contact(); });
    const std::array responses{write_id(request.token, peer.id), write_stored(request.token, true),
                               write_contacts(request.token, contacts), write_value(request.token, value), asked.bytes};
    const std::size_t kind = in_.below(2) == 0 ? static_cast<std::size_t>(request.method) : in_.below(5);
    node_.on_datagram(asked.to, responses[kind], now());
  }

  void drain() {
    for (Datagram& datagram : std::exchange(node_.outgoing(), {})) {
      if (datagram.to == mute_) {
        require(datagram.bytes.size() <= credit_, "no amplification");
        credit_ -= datagram.bytes.size();
      } else if (datagram.bytes[0] == 0) {
        asked_.push_back(std::move(datagram));
      }
    }
    for (const Outcome& outcome : std::exchange(node_.outcomes(), {})) {
      const bool is_unasked = outcome.ticket == Outcome::kJoined || outcome.ticket == Outcome::kClockOffset;
      require(is_unasked || pending_.erase(outcome.ticket) == 1, "a command ends once");
    }
    require(!node_.table().id_at(mute_), "only those who answer enter the table");
    require(node_.values().bytes() <= kTotalBytes, "the store keeps its limit");
  }

  ByteReader& in_;
  Seconds now_{0};
  Node node_;
  const Endpoint mute_ = Network::endpoint(999);
  std::size_t credit_ = 0;
  std::vector<Datagram> asked_;
  std::set<std::uint64_t> pending_;
  std::uint64_t tickets_ = 0;
};

}  // namespace
}  // namespace peercore::dht

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  return peercore::fuzz::play<peercore::dht::Run>(data, size);
}
