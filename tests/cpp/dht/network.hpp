#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <random>
#include <string>
#include <utility>
#include <vector>

#include "peercore/dht/node.hpp"

namespace peercore::dht::testing {

inline constexpr std::uint64_t kEpoch = 1'800'000'000;

/// Real nodes in virtual time, 5 to 50 ms apart. Node i is at 10.0.0.0 + i.
class Network {
 public:
  explicit Network(std::uint64_t seed) : random(seed) {}

  [[nodiscard]] static Endpoint endpoint(std::size_t index) {
    return Endpoint::v4(0x0A000000U + static_cast<std::uint32_t>(index), 8468);
  }
  [[nodiscard]] Time now() const { return {now_, now_ + Seconds(kEpoch)}; }
  [[nodiscard]] std::size_t size() const { return hosts_.size(); }
  [[nodiscard]] bool is_alive(std::size_t index) const { return hosts_[index].node != nullptr; }
  [[nodiscard]] Node& node(std::size_t index) { return *hosts_[index].node; }
  [[nodiscard]] std::size_t any_alive() {
    for (;;) {
      if (const std::size_t index = random() % size(); is_alive(index)) {
        return index;
      }
    }
  }

  /// Starts a node with a new id, at the next endpoint or in the place of another.
  std::size_t start(const std::vector<Endpoint>& seeds, std::optional<std::size_t> place = {}) {
    const std::size_t index = place.value_or(size());
    hosts_.resize(std::max(size(), index + 1));
    config.secret = {random(), random()};
    hosts_[index].node = std::make_unique<Node>(config, now());
    node(index).join(++tickets_, seeds, now());
    perform(index);
    return index;
  }
  /// Adds nodes, a quarter more at a time, each through a random earlier one.
  void grow_to(std::size_t count) {
    while (size() < count) {
      std::vector<std::vector<Endpoint>> seeds(std::min(count - size(), size() / 4 + 1));
      for (auto& each : seeds) {
        each = hosts_.empty() ? each : std::vector{endpoint(any_alive())};
      }
      for (const auto& each : seeds) {
        start(each);
      }
      run(Seconds(1));
    }
    run(Seconds(2));
  }
  void kill(std::size_t index) { hosts_[index].node.reset(); }

  /// Returns the ticket under which `outcomes` will have it.
  std::uint64_t begin(std::size_t index, Action action, const Id& key, std::string value = {}) {
    node(index).start({++tickets_, action, key, std::move(value)}, now());
    perform(index);
    return tickets_;
  }
  Outcome await(std::uint64_t ticket) {
    for (int step = 0; step < 6000 && !outcomes.contains(ticket); ++step) {
      run(Seconds(0.01));
    }
    return outcomes.at(ticket);
  }
  Outcome act(std::size_t index, Action action, const Id& key, std::string value = {}) {
    return await(begin(index, action, key, std::move(value)));
  }

  /// The living nodes that have a value for `key`.
  [[nodiscard]] std::vector<std::size_t> holders(const Id& key) {
    std::vector<std::size_t> found;
    for (std::size_t index = 0; index < size(); ++index) {
      if (is_alive(index) && !node(index).values().get(key, now_).empty()) {
        found.push_back(index);
      }
    }
    return found;
  }

  void run(Seconds duration) {
    const Seconds end = now_ + duration;
    while (!events_.empty() && events_.begin()->first <= end) {
      const auto next = events_.extract(events_.begin());
      const Event& event = next.mapped();
      now_ = std::max(now_, next.key());
      if (event.to >= size() || !is_alive(event.to)) {
        continue;
      }
      if (!event.bytes.empty()) {
        node(event.to).on_datagram(endpoint(event.from), event.bytes, now());
      } else if (next.key() == hosts_[event.to].tick_at) {
        hosts_[event.to].tick_at = Seconds::max();
        node(event.to).tick(now());
      }
      perform(event.to);
    }
    now_ = end;
  }

  std::mt19937_64 random;
  Config config;  ///< of the next nodes
  /// May change a datagram; an empty one is lost.
  std::function<void(std::size_t from, Datagram&)> tamper;
  std::map<std::uint64_t, Outcome> outcomes;
  std::uint64_t bytes_sent = 0;

 private:
  struct Host {
    std::unique_ptr<Node> node;
    Seconds tick_at = Seconds::max();
  };
  struct Event {
    std::size_t from;
    std::size_t to;
    std::string bytes;  ///< empty for a tick
  };

  void perform(std::size_t index) {
    for (Datagram& datagram : std::exchange(node(index).outgoing(), {})) {
      bytes_sent += datagram.bytes.size();
      if (tamper) {
        tamper(index, datagram);
      }
      const auto& ip = datagram.to.ip;
      const std::size_t to = std::size_t{ip[13]} << 16U | std::size_t{ip[14]} << 8U | ip[15];
      const Seconds latency(0.005 + 0.001 * static_cast<double>((index + 1) * (to + 1) * 7919 % 46));
      if (!datagram.bytes.empty()) {
        events_.emplace(now_ + latency, Event{index, to, std::move(datagram.bytes)});
      }
    }
    for (Outcome& outcome : std::exchange(node(index).outcomes(), {})) {
      outcomes[outcome.ticket] = std::move(outcome);
    }
    if (const Seconds due = node(index).deadline(); due < hosts_[index].tick_at) {
      hosts_[index].tick_at = due;
      events_.emplace(due, Event{index, index, {}});
    }
  }

  Seconds now_{0};
  std::vector<Host> hosts_;
  std::multimap<Seconds, Event> events_;
  std::uint64_t tickets_ = 0;
};

inline std::string text(std::string_view value) { return encode_value(Text{value}); }

/// Values with the keys "0", "1", … and the same texts.
struct Sample {
  std::size_t count;

  void store(Network& network) const {
    for (std::size_t i = 0; i < count; ++i) {
      network.begin(network.any_alive(), Action::set, key_of(std::to_string(i)), text(std::to_string(i)));
    }
    network.run(Seconds(10));
  }
  /// The hops to each that was found, from random nodes.
  std::vector<unsigned> fetch(Network& network) const {
    std::vector<std::uint64_t> tickets(count);
    for (std::size_t i = 0; i < count; ++i) {
      tickets[i] = network.begin(network.any_alive(), Action::get, key_of(std::to_string(i)));
    }
    std::vector<unsigned> hops;
    for (std::size_t i = 0; i < count; ++i) {
      if (const Outcome outcome = network.await(tickets[i]); outcome.value == text(std::to_string(i))) {
        hops.push_back(outcome.hops);
      }
    }
    return hops;
  }
};

inline crypto::KeyPair key_pair(unsigned number) {
  crypto::Seed seed;
  std::memcpy(seed.bytes.data(), &number, sizeof number);
  return crypto::KeyPair(seed);
}

inline Id key_in(std::string_view signed_value) { return SignedValue::parse(signed_value)->key; }

}  // namespace peercore::dht::testing
