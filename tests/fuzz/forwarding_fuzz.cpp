// A node that forwards, under arbitrary messages, answers and steps of the clock: no message passes twice or goes where
// it was, whoever waits for a word gets one, and nothing stays for ever.

#include <algorithm>
#include <array>
#include <cstdint>
#include <limits>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "byte_reader.hpp"
#include "peercore/routing/forwarding.hpp"

namespace peercore::fuzz {
namespace {

using routing::Arrival;
using routing::Forwarding;
using routing::ForwardingConfig;
using routing::HopMessage;
using routing::HopResponse;
using routing::HopStatus;
using routing::Moment;

constexpr std::int64_t kMostHeld = 4;
constexpr std::int64_t kStart = 1'767'323'045'000'000;
constexpr std::int64_t kLastDay = 253'402'300'799'000'000;  // of the year 9999: what a deadline can say
constexpr std::array<const char*, 6> kNodes{"self", "a", "b", "c", "d", "e"};
constexpr std::array<const char*, 7> kIds{"0123456789abcdef",          "0123456789abcdef~0", "0123456789abcdef~1",
                                          "fedcba9876543210~7",        "fedcba9876543210~",  "an id",
                                          "fedcba9876543210~999999999"};

ForwardingConfig config(ByteReader& input) {
  ForwardingConfig config;
  const std::uint8_t shape = input.byte();
  config.max_queue_size = kMostHeld;
  config.default_ttl_s = 60;
  config.max_remembered = 8;
  config.clamp_incoming = (shape & 1U) == 0;
  config.keep_forwarded = (shape & 2U) != 0;
  config.has_copies = (shape & 4U) != 0;
  config.v1_2 = (shape & 24U) == 24U;
  config.single_attempt = config.v1_2;
  return config;
}

class Run {
 public:
  explicit Run(ByteReader& input) : input_(input), forwarding_(kNodes[0], config(input)) {}

  void step() {
    switch (input_.below(13)) {
      case 0:
      case 1:
      case 2:
        receive();
        break;
      case 3:
        submit();
        break;
      case 4:
        change_route();
        break;
      case 5:
        forwarding_.learn({{node(), node(), input_.below(3) == 0 ? routing::kUnreachable : 1.0 * input_.byte()}}, now_);
        break;
      case 6:
        pass_time(1.0 * input_.byte());
        break;
      case 7:
        forwarding_.confirm(id(), node(), now_);
        break;
      case 8:
        forwarding_.restore(message(), now_);
        break;
      case 9:
        forwarding_.handled(id(), static_cast<Arrival>(input_.below(routing::kArrivals)), now_);
        break;
      case 10:
        withdraw();
        break;
      case 11:
        forwarding_.copied(id(), now_);
        break;
      default:
        serve();
    }
    check();
  }

  void finish() {
    for (const char* hop : kNodes) {
      forwarding_.release(hop, now_);
    }
    for (int i = 0; i < 2; ++i) {  // what was kept to be seen has its time from then on
      pass_time(1e30);
    }
    check();
    require(forwarding_.size() == 0, "everything ends");
    require(awaited_.empty(), "whoever waits for a word gets one");
  }

 private:
  const char* node() { return kNodes[input_.below(kNodes.size())]; }

  /// One of those that others choose, or of a message that is here.
  std::string id() {
    const std::uint8_t choice = input_.byte();
    const auto here = forwarding_.messages();
    return std::string(choice % 2 == 0 || here.empty() ? kIds[choice / 2 % kIds.size()]
                                                       : here[choice / 2 % here.size()]->id);
  }

  template <class Integer>
  Integer number() {
    const std::uint8_t kind = input_.byte();
    return kind < 4    ? std::numeric_limits<Integer>::max()
           : kind < 8  ? -std::numeric_limits<Integer>::max()
           : kind < 12 ? Integer{-1}
                       : static_cast<Integer>(kind / 12);
  }

  template <class Text>
  std::vector<Text> path() {
    std::vector<Text> nodes(input_.below(4));
    std::generate(nodes.begin(), nodes.end(), [this] { return node(); });
    return nodes;
  }

  /// Its texts last until the next one is made.
  HopMessage message() {
    HopMessage made;
    made.id = id_ = id();
    made.original_sender = node();
    made.final_destination = node();
    made.payload = "{}";
    made.path = path_ = path<std::string_view>();
    made.ttl_s = number<std::int64_t>();
    made.hop_count = std::max(number<std::int32_t>(), 0);
    made.max_hops = number<std::int32_t>();
    made.max_retries = HopMessage::kNoRetryLimit;
    const std::uint8_t shape = input_.byte();
    made.expires_us = (shape & 3U) == 0   ? 0
                      : (shape & 3U) == 1 ? kLastDay
                                          : now_.wall_us + (shape / 4 - 8) * std::int64_t{1'000'000};
    if (input_.below(4) == 0) {
      made.extension = std::make_unique<routing::HopExtension>();
      made.extension->via = path<std::string>();
      made.extension->signature = input_.below(2) == 0 ? "" : "signed";
    }
    return made;
  }

  void receive() {
    HopMessage came = message();
    const std::string id(came.id);
    const bool returning = came.extension != nullptr && !came.extension->via.empty();
    const bool local = came.final_destination == forwarding_.own_id();
    const bool known = forwarding_.seen(local ? std::string(routing::split_id(id).base) : id);
    const std::size_t before = forwarding_.size();
    const Arrival arrival = forwarding_.receive(came, node(), now_);
    // Full is also what one hears whose message came before and is not copied yet.
    require(!known || arrival == Arrival::duplicate || arrival == Arrival::queue_full, "no message passes twice");
    require((arrival == Arrival::local) <= local, "only what is for this node is handled here");
    if (arrival == Arrival::queued) {
      require(before < Forwarding::kQueueShares * kMostHeld || returning, "the queue is bounded");
      require(forwarding_.find(id) != nullptr, "what was taken is here");
    }
  }

  void submit() {
    const std::string destination = node();
    const std::int64_t ttl_s = number<std::int64_t>();
    if (!forwarding_.refusal(destination, ttl_s, now_).empty()) {
      return;
    }
    const bool confirm = input_.below(2) == 0;
    const std::string made(forwarding_.submit(destination, "{}", ttl_s, confirm, now_).id);
    if (confirm) {
      require(awaited_.insert(made).second, "ids are new");
    }
  }

  void change_route() {
    const std::string destination = node();
    if (input_.below(4) == 0) {
      forwarding_.remove_route(destination, now_);
      return;
    }
    routing::Route route;
    route.next_hop = node();
    route.metric = input_.byte();
    forwarding_.add_route(destination, std::move(route), now_);
  }

  /// Some are responded now, some by somebody who was told of them, some never.
  void serve() {
    for (const std::string& hop : forwarding_.serve(now_)) {
      for (auto taken = forwarding_.take(hop, 2, 100, now_); !taken.empty();
           taken = forwarding_.take(hop, 2, 100, now_)) {
        for (const Forwarding::Taken& each : taken) {
          const HopMessage* const sent = forwarding_.find(each.id);
          require(sent != nullptr && sent->status == HopStatus::forwarding, "what is sent is here");
          require(hop != forwarding_.own_id(), "no node sends to itself");
          require(std::find(sent->path.begin(), sent->path.end(), hop) == sent->path.end(), "nothing goes back");
          require(each.wire.front() == '{' && each.wire.back() == '}', "an object goes over the wire");
        }
        if (input_.below(8) == 0) {
          forwarding_.release(hop, now_);
          break;
        }
        for (const Forwarding::Taken& each : taken) {
          forwarding_.settle(hop, each.id, static_cast<HopResponse>(input_.below(6)), now_);
        }
      }
    }
  }

  void withdraw() {
    const std::string gone = id();
    forwarding_.withdraw(gone);
    awaited_.erase(gone);
    require(forwarding_.find(gone) == nullptr && !forwarding_.seen(gone), "what was withdrawn may come again");
  }

  void pass_time(double seconds) {
    now_.steady += Seconds{seconds};
    now_.wall_us += static_cast<std::int64_t>(std::min(seconds, 1e3)) * 1'000'000;
    forwarding_.tick(now_);
    require(forwarding_.next_due(now_) >= now_.steady, "what is due is not in the past");
  }

  void check() {
    for (const routing::Confirmation& end : forwarding_.confirmations()) {
      require(end.delivered == end.reason.empty(), "a message that was not delivered has a reason");
      awaited_.erase(end.id);
    }
    std::set<std::string_view> ids;
    for (const HopMessage* message : forwarding_.messages()) {
      require(ids.insert(message->id).second && forwarding_.find(message->id) == message, "each is found by its id");
      std::string stored;
      forwarding_.append_message(message->id, stored);
      require(stored.starts_with('{') && stored.ends_with('}'), "each is stored as an object");
    }
    require(ids.size() == forwarding_.size(), "messages are counted");
    require(forwarding_.passed().size() <= 8, "what is remembered is bounded");
    static_cast<void>(forwarding_.gone());
  }

  ByteReader& input_;
  Forwarding forwarding_;
  Moment now_{Seconds{1000.0}, kStart};
  std::set<std::string> awaited_;  // ids of messages whose sender waits for a word
  std::string id_;
  std::vector<std::string_view> path_;
};

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  return peercore::fuzz::play<peercore::fuzz::Run>(data, size);
}
