#include "sim/hop_network.hpp"

#include <algorithm>
#include <cmath>
#include <limits>

namespace peercore::routing::sim {
namespace {

constexpr std::size_t kNobody = std::numeric_limits<std::size_t>::max();
constexpr double kTimeOut = 5.0;
constexpr double kLatency = 0.02;

std::string id_in(const std::string& wire) {
  constexpr std::size_t kStart = sizeof(R"({"message_id": ")") - 1;
  return wire.substr(kStart, wire.find('"', kStart) - kStart);
}

/// What a confirmation is about; empty for any other payload.
std::string confirmed_in(std::string_view payload) {
  constexpr std::string_view kKind = R"({"type": "multi_hop_confirmation", "message_id": ")";
  return payload.starts_with(kKind) ? std::string(payload.substr(kKind.size(), 16)) : std::string();
}

/// The message as the next hop reads it.
HopMessage copy_of(const HopMessage& message, std::string_view id, std::span<const std::string_view> path) {
  HopMessage copy;
  copy.id = id;
  copy.original_sender = message.original_sender;
  copy.final_destination = message.final_destination;
  copy.payload = message.payload;
  copy.path = path;
  copy.ttl_s = message.ttl_s;
  copy.expires_us = message.expires_us;
  copy.hop_count = message.hop_count;
  copy.max_hops = message.max_hops;
  if (message.extension != nullptr) {
    copy.extension = std::make_unique<HopExtension>(*message.extension);
  }
  return copy;
}

}  // namespace

HopNetwork::HopNetwork(std::uint64_t seed, std::size_t nodes, Trouble trouble) : random_(seed), trouble_(trouble) {
  nodes_.resize(nodes);
  for (std::size_t i = 0; i < nodes; ++i) {
    nodes_[i].name = std::string("n").append(std::to_string(i));
    nodes_[i].steady = i < std::max<std::size_t>(2, nodes / 10);
    nodes_[i].liar = !nodes_[i].steady && chance(trouble.liars);
  }
  connect(nodes);
  for (std::size_t i = 0; i < nodes; ++i) {
    start(i);
  }
}

// A ring with chords, so that there are several ways, and the shortest ones to the steady nodes.
void HopNetwork::connect(std::size_t nodes) {
  const auto join = [this](std::size_t a, std::size_t b) {
    if (a != b && std::count(nodes_[a].neighbours.begin(), nodes_[a].neighbours.end(), b) == 0) {
      nodes_[a].neighbours.push_back(b);
      nodes_[b].neighbours.push_back(a);
    }
  };
  std::vector<std::size_t> ring(nodes);
  for (std::size_t i = 0; i < nodes; ++i) {
    ring[i] = i;
  }
  std::shuffle(ring.begin(), ring.end(), random_);
  for (std::size_t i = 0; i < nodes; ++i) {
    join(ring[i], ring[(i + 1) % nodes]);
    join(below(nodes), below(nodes));
  }
  for (std::size_t to = 0; to < nodes && nodes_[to].steady; ++to) {
    std::vector<std::size_t> next(nodes, kNobody);
    std::vector<std::size_t> reached = {to};
    next[to] = to;
    for (std::size_t i = 0; i < reached.size(); ++i) {
      for (const std::size_t neighbour : nodes_[reached[i]].neighbours) {
        if (next[neighbour] == kNobody) {
          next[neighbour] = reached[i];
          reached.push_back(neighbour);
        }
      }
    }
    next_.push_back(std::move(next));
  }
}

void HopNetwork::start(std::size_t index) {
  Node& node = nodes_[index];
  ForwardingConfig config;
  config.max_retries = trouble_.few_retries ? HopMessage::kNoRetryLimit : 50;
  config.max_accepted_sends = trouble_.few_retries ? 3 : HopMessage::kNoRetryLimit;
  config.confirm_timeout = Seconds{kConfirmTimeout};
  config.hash_key = {random_(), random_()};
  node.core = std::make_unique<Forwarding>(node.name, config);
  node.forwarded.clear();
  for (std::size_t to = 0; to < next_.size(); ++to) {
    // The shortest way, and a neighbour as an alternative: which may lead back.
    const std::size_t other = node.neighbours[below(node.neighbours.size())];
    for (const auto& [hop, metric] : {std::pair(next_[to][index], 1.0), std::pair(other, 2.0)}) {
      if (to != index) {
        Route route;
        route.next_hop = nodes_[hop].name;
        route.metric = metric;
        node.core->add_route(nodes_[to].name, std::move(route), now());
      }
    }
  }
  wake(index, now_);
}

Moment HopNetwork::now() const noexcept {
  return {Seconds{now_}, 1'700'000'000'000'000 + static_cast<std::int64_t>(now_ * 1e6)};
}

// One alarm a node: an earlier one takes the place of a later one.
void HopNetwork::wake(std::size_t node, double at) {
  if (at = std::max(at, now_); at < nodes_[node].wakes_at) {
    nodes_[node].wakes_at = at;
    events_.push({at, ++order_, node, nullptr});
  }
}

// A third of the links is gone in every second minute, another third each time.
bool HopNetwork::cut(std::size_t a, std::size_t b) const noexcept {
  const auto minute = static_cast<std::size_t>(now_ / 60);
  return trouble_.partitions && minute % 2 == 1 && (a + b + minute / 2) % 3 == 0;
}

void HopNetwork::send_one() {
  const std::size_t from = below(next_.size());
  const std::size_t to = (from + 1 + below(next_.size() - 1)) % next_.size();
  if (nodes_[from].core->refusal(nodes_[to].name, 1800, now()).empty()) {
    const std::string id(nodes_[from].core->submit(nodes_[to].name, "{}", 1800, true, now()).id);
    sent_[id].to = to;
    sent_[id].sent_at = now_;
    wake(from, now_);
  }
}

void HopNetwork::run_until(double seconds) {
  while (!events_.empty() && events_.top().at <= seconds) {
    const Event event = events_.top();
    events_.pop();
    now_ = event.at;
    Node& node = nodes_[event.node];
    if (event.answers != nullptr) {
      for (const auto& [id, answer] : *event.answers) {
        node.core->settle(nodes_[event.hop].name, id, answer, now());
      }
      send(event.node, event.hop);
    } else if (event.at != node.wakes_at) {
      continue;
    } else if (node.wakes_at = std::numeric_limits<double>::infinity();
               trouble_.restarts && !node.steady && node.away_until <= now_ && chance(0.002)) {
      node.away_until = now_ + (chance(0.5) ? 0.0 : 30.0);
      start(event.node);
    }
    serve(event.node);
  }
  now_ = seconds;
}

void HopNetwork::serve(std::size_t index) {
  Node& node = nodes_[index];
  node.core->tick(now());
  take_confirmations(node);
  for (const std::string& hop : node.core->serve(now())) {
    send(index, std::stoul(hop.substr(1)));
  }
  // A node that has nothing to do is woken by what arrives, and now and then.
  wake(index, std::min(std::max(node.core->next_due(now()).count(), now_ + 0.001), now_ + 30));
}

void HopNetwork::send(std::size_t index, std::size_t hop) {
  Node& node = nodes_[index];
  const auto taken = node.core->take(nodes_[hop].name, 16, 1 << 20, now());
  if (taken.empty()) {
    return;
  }
  auto answers = std::make_shared<std::vector<std::pair<std::string, HopResponse>>>();
  const bool reached = !cut(index, hop) && nodes_[hop].away_until <= now_ && !chance(trouble_.lost_requests);
  const bool responded = reached && !chance(trouble_.lost_answers);
  for (const Forwarding::Taken& each : taken) {
    HopResponse answer = HopResponse::unreachable;
    if (reached) {
      const HopMessage& message = *node.core->find(each.id);
      std::vector<std::string_view> path(message.path.begin(), message.path.end());
      path.emplace_back(node.name);
      answer = arrive(index, hop, copy_of(message, id_in(each.wire), path));
    }
    answers->emplace_back(each.id, responded ? answer : HopResponse::unreachable);
  }
  events_.push({now_ + (responded ? kLatency : kTimeOut), ++order_, index, std::move(answers), hop});
}

HopResponse HopNetwork::arrive(std::size_t from, std::size_t to, HopMessage message) {
  Node& node = nodes_[to];
  if (nodes_[from].liar) {
    message.ttl_s = 1'000'000'000;
    message.expires_us = 0;
    message.hop_count = 0;
    message.max_hops = 1'000'000;
    message.path = {};
    if (chance(0.5)) {
      message.original_sender = nodes_.front().name;
    }
  } else if (message.path.size() == static_cast<std::size_t>(message.hop_count) + 1) {  // met no liar
    longest_way_ = std::max(longest_way_, message.path.size());
  }
  const std::string id(message.id);
  const std::string sender(message.original_sender);
  const std::string confirmed = confirmed_in(message.payload);
  const Arrival arrival = node.core->receive(message, nodes_[from].name, now());
  if (arrival == Arrival::queued && !node.forwarded.insert(id).second) {
    ++loops_;
  }
  if (arrival == Arrival::local && !confirmed.empty()) {
    node.core->confirm(confirmed, sender, now());
  } else if (arrival == Arrival::local) {
    const bool taken = !chance(trouble_.handler_errors);
    sent_.at(std::string(split_id(id).base)).handled += taken ? 1 : 0;
    node.core->handled(id, taken ? Arrival::local : Arrival::handler_error, now());
  }
  wake(to, now_);
  switch (arrival) {
    case Arrival::no_route:
    case Arrival::queue_full:
      return HopResponse::declined;
    case Arrival::loop:
    case Arrival::ttl:
    case Arrival::hops:
      return HopResponse::refused;
    default:
      return HopResponse::accepted_ex;
  }
}

void HopNetwork::take_confirmations(Node& node) {
  for (const Confirmation& each : node.core->confirmations()) {
    Sent& sent = sent_.at(each.id);
    sent.told = true;
    sent.told_at = now_;
    sent.confirmed = each.delivered;
    sent.reason = each.reason;
  }
}

std::size_t HopNetwork::left_in_queues() const {
  std::size_t left = 0;
  for (const Node& node : nodes_) {
    left += node.core->size();
  }
  return left;
}

}  // namespace peercore::routing::sim
