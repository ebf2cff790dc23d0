#include "peercore/dht/node.hpp"

#include <algorithm>
#include <limits>
#include <utility>

namespace peercore::dht {
namespace {

constexpr Seconds kNever{std::numeric_limits<double>::infinity()};
constexpr Seconds kFirstSeedRetry{0.25};
constexpr Seconds kMaintenanceInterval{60};
constexpr std::size_t kChecksPerMaintenance = 8, kClockReportsPerMaintenance = 16;
constexpr std::uint64_t kMaintenancesPerAging = 5;

constexpr std::size_t kReplacements = 8;
constexpr std::size_t kMaxVerified = 32768, kMaxStrangers = 1024, kMaxSilent = 4096;
constexpr std::size_t kMaxHeld = 128;
constexpr Seconds kChallengeInterval{0.4};  // below the time after which a request is repeated
constexpr Seconds kCookiePeriod{10};

constexpr std::size_t kMaxOperations = 128, kMaxRepublishing = 4, kMaxHandOvers = 256;
constexpr std::size_t kRepublishedPerMaintenance = 8192;

}  // namespace

Node::Node(const Config& config, Time now)
    : config_(config),
      now_(now),
      tokens_(config.secret),
      id_(tokens_.next()),
      table_(id_, kReplicas, kReplacements),
      values_(config.limits),
      verified_(config.secret, kMaxVerified),
      strangers_(config.secret, kMaxStrangers),
      silent_(config.secret, kMaxSilent),
      next_maintenance_(now.monotonic + kMaintenanceInterval),
      next_refresh_(now.monotonic + kRefreshInterval) {
  if (config.network_key) {
    seal_.emplace(*config.network_key, config.secret);
  }
}

void Node::join(std::uint64_t ticket, const std::vector<Endpoint>& seeds, Time now) {
  now_ = now;
  for (const Endpoint& seed : seeds) {
    add_seed(seed, kNever);
  }
  const Seconds late = Calls::kStageTimes[0] + Calls::kStageTimes[1];
  joiners_.push_back({ticket, now.monotonic + (seeds.empty() ? Seconds(0) : late)});
  tick(now);
}

void Node::start(Command command, Time now) {
  now_ = now;
  commands_.push_back(std::move(command));
  flush();
}

void Node::on_datagram(const Endpoint& from, std::string_view bytes, Time now) {
  now_ = now;
  ++counters_.datagrams_received;
  counters_.bytes_received += bytes.size();
  const std::string opened = seal_ ? seal_->open(bytes).value_or("") : "";
  const auto message = parse_datagram(seal_ ? opened : bytes);
  if (message.index() == 0 || !from.is_unicast()) {
    ++counters_.malformed;
  } else if (const auto* request = std::get_if<Request>(&message)) {
    on_request(from, *request, bytes.size());
  } else {
    on_response(from, std::get<Response>(message));
  }
  flush();
}

void Node::on_refused(std::string_view quoted, Time now) {
  now_ = now;
  const std::string opened = seal_ ? seal_->open(quoted).value_or("") : "";
  const auto token = request_token(seal_ ? opened : quoted);
  if (const Call* found = token ? calls_.find(*token) : nullptr) {
    fail(calls_.take(*found));
    flush();
  }
}

void Node::fail(Call call) {
  for (const Call::Stage stage : {Call::Stage::late, Call::Stage::failed}) {
    if (std::exchange(call.stage, stage) < stage) {
      on_overdue(call);
    }
  }
}

void Node::on_request(const Endpoint& from, const Request& request, std::size_t bytes) {
  if (const Call* own = request.sender == id_ ? calls_.find(request.token) : nullptr) {
    // This node is its own seed, or others remember an earlier node at its endpoint.
    const Endpoint self = own->to.endpoint;
    fail(calls_.take(*own));
    std::erase_if(seeds_, [&](const Seed& seed) { return seed.endpoint == self; });
    if (seeds_.empty()) {
      end_joining();  // it is the network's first node
    }
    return;
  }
  const bool has_sender = request.method != Method::stun;
  if (const Id* known = verified_.find(from)) {
    if (has_sender && *known == request.sender) {
      silent_.erase(from);
      admit({request.sender, from});
    } else if (has_sender) {
      challenge(from);  // it may have restarted
    }
    send(from, respond(from, request));
    return;
  }
  // The responses to ping, store and stun always fit.
  const std::size_t used = (has_sender ? challenge(from) : 0) + (seal_ ? Seal::kOverheadBytes : 0);
  std::string response = respond(from, request);
  if (used + response.size() <= kAmplification * bytes) {
    send(from, std::move(response));
  } else if (auto& held = strangers_.put(from).held; held.size() < kMaxHeld) {
    held.push_back(request);
  }
}

std::string Node::respond(const Endpoint& from, const Request& request) {
  switch (request.method) {
    case Method::ping:
      return write_id(request.token, id_, now_.wall);
    case Method::stun:
      return write_endpoint(request.token, from);
    case Method::store: {
      const bool stored =
          is_hand_over(request.token) ? take_over(from, request) : values_.put(request.key, request.value, from, now_);
      counters_.stores_refused += stored ? 0 : 1;
      return write_stored(request.token, stored);
    }
    case Method::find_value:
      if (const std::string value = values_.get(request.key, now_.monotonic); !value.empty()) {
        return write_value(request.token, value);
      }
      break;
    case Method::find_node:
      break;
  }
  // A plain node sends to whatever it is told, and under uvloop an address of the other IP version makes it raise.
  std::vector<Contact> closest =
      table_.closest(request.key, kReplicas + 1, is_dual_stack(request.token) ? nullptr : &from);
  std::erase_if(closest, [&](const Contact& contact) { return contact.endpoint == from; });
  return write_contacts(request.token, std::span(closest).first(std::min(closest.size(), kReplicas)));
}

// Pings with a token that needs no memory, so that forged sources cannot crowd out real ones. Returns the bytes sent.
std::size_t Node::challenge(const Endpoint& to) {
  Stranger& stranger = strangers_.put(to);
  if (now_.monotonic < stranger.next_ping) {
    return 0;
  }
  stranger.next_ping = now_.monotonic + kChallengeInterval;
  send(to, write_request({cookie(to, 0), Method::ping, id_, {}, {}}));
  return outgoing_.back().bytes.size();
}

Token Node::cookie(const Endpoint& endpoint, std::uint64_t periods_ago) const {
  return tokens_.derive(endpoint, static_cast<std::uint64_t>(now_.monotonic / kCookiePeriod) - periods_ago);
}

// A call is matched by its token alone: a host with several addresses may respond from another one.
void Node::on_response(const Endpoint& from, const Response& response) {
  const Call* found = calls_.find(response.token);
  if (found == nullptr) {
    if (response.answers(Method::ping) && (response.token == cookie(from, 0) || response.token == cookie(from, 1))) {
      on_answered({response.id, from}, true);
      compare_clocks(from, response);
    }
  } else if (!response.answers(found->method)) {
    ++counters_.malformed;
  } else if (const Call call = calls_.take(*found); call.method == Method::ping) {
    on_answered({response.id, call.to.endpoint}, true);
    compare_clocks(call.to.endpoint, response);
    on_seed(call.to.endpoint, true);
  } else {
    on_answered(call.to, false);
    on_progress(call, &response);
  }
}

// Only the response to a ping has the node's id. Otherwise it is what another node has said.
void Node::on_answered(const Contact& contact, bool id_is_certain) {
  const Endpoint& at = contact.endpoint;
  silent_.erase(at);
  if (id_is_certain) {
    if (const auto before = table_.id_at(at); before && *before != contact.id) {
      table_.remove(*before);
    }
  } else if (const Id* known = verified_.find(at); known != nullptr && *known != contact.id) {
    challenge(at);
    return;
  }
  verified_.put(at) = contact.id;
  admit(contact);
  if (Stranger* stranger = strangers_.find(at)) {
    for (const Request& request : std::exchange(stranger->held, {})) {
      send(at, respond(at, request));
    }
  }
}

// Signed records expire by the wall clock, so a node whose clock is far off neither finds others nor is found.
void Node::compare_clocks(const Endpoint& peer, const Response& pong) {
  const Seconds offset = pong.clock.value_or(now_.wall) - now_.wall;
  if (std::chrono::abs(offset) > kMaxClockOffset && clock_reports_++ < kClockReportsPerMaintenance) {
    outcomes_.push_back({.ticket = Outcome::kClockOffset, .value = {}, .peer = peer, .offset = offset});
  }
}

void Node::admit(const Contact& contact) {
  if (table_.seen(contact, now_.monotonic) == RoutingTable::Seen::added && values_.size() > 0 &&
      hand_overs_.size() < kMaxHandOvers) {
    hand_overs_[++last_operation_].to = contact;
    hand_over(last_operation_);
  }
}

void Node::on_overdue(const Call& call) {
  const Endpoint& at = call.to.endpoint;
  counters_.timeouts += call.stage == Call::Stage::failed ? 1 : 0;
  if (call.stage == Call::Stage::late) {
    silent_.put(at) = true;
    on_seed(at, false);
  } else if (call.stage == Call::Stage::failed && silent_.find(at) != nullptr) {
    verified_.erase(at);
    if (const auto id = table_.id_at(at); id && table_.remove(*id) && table_.size() < Lookup::kParallel) {
      add_seed(at, now_.monotonic + kRefreshInterval);  // it may be this node that is offline
    }
  }
  on_progress(call, nullptr);
}

void Node::add_seed(const Endpoint& endpoint, Seconds until) {
  const auto known = std::find_if(seeds_.begin(), seeds_.end(), [&](auto& seed) { return seed.endpoint == endpoint; });
  if (known != seeds_.end()) {
    *known = {endpoint, std::max(until, known->until)};
    return;
  }
  if (seeds_.size() == kMaxSeeds) {
    seeds_.pop_back();  // the first ones are those that the user named
  }
  seeds_.push_back({endpoint, until});
}

void Node::on_seed(const Endpoint& endpoint, bool alive) {
  for (Seed& seed : seeds_) {
    if (seed.endpoint != endpoint || std::exchange(seed.alive, alive) == alive) {
      continue;
    }
    // One that is alive is pinged too: after a restart it knows nobody, and those who join through it would be apart.
    seed.backoff = alive ? kMaintenanceInterval : Seconds(0);
    seed.next_ping = now_.monotonic + seed.backoff;
    if (alive) {
      ++joins_;
      commands_.push_front({0, Action::join, id_, {}});
    }
  }
}

void Node::end_joining() {
  for (const Joiner& joiner : std::exchange(joiners_, {})) {
    outcomes_.push_back({joiner.ticket, true, {}});
  }
}

void Node::tick(Time now) {
  now_ = now;
  while (const auto overdue = calls_.next_overdue(now.monotonic)) {
    // A late store is not repeated: its caller may go on to store a newer value.
    if (overdue->stage <= (overdue->method == Method::store ? Call::Stage::slow : Call::Stage::late)) {
      send(*overdue);
    }
    on_overdue(*overdue);
  }
  std::erase_if(seeds_, [&](const Seed& seed) { return seed.until <= now.monotonic; });
  for (Seed& seed : seeds_) {
    if (seed.next_ping <= now.monotonic) {
      seed.backoff = std::clamp(2 * seed.backoff, kFirstSeedRetry, kMaintenanceInterval);
      seed.next_ping = now.monotonic + seed.backoff;
      ask({{{}, seed.endpoint}, Method::ping, {}, {}});
    }
  }
  std::erase_if(joiners_, [&](const Joiner& joiner) {
    const bool is_over = joins_ == 0 && joiner.deadline <= now.monotonic;
    if (is_over) {
      outcomes_.push_back({joiner.ticket, false, {}});
    }
    return is_over;
  });
  if (now.monotonic >= next_maintenance_) {
    maintain();
  }
  flush();
}

Seconds Node::deadline() const noexcept {
  Seconds earliest = std::min(calls_.deadline(), next_maintenance_);
  for (const Seed& seed : seeds_) {
    earliest = std::min(earliest, seed.next_ping);
  }
  return joiners_.empty() || joins_ > 0 ? earliest : std::min(earliest, joiners_.front().deadline);
}

void Node::maintain() {
  const Seconds now = now_.monotonic;
  next_maintenance_ = now + kMaintenanceInterval;
  clock_reports_ = 0;
  strangers_.age();
  if (++maintenances_ % kMaintenancesPerAging == 0) {
    verified_.age();
    silent_.age();
  }

  std::vector<RoutingTable::Entry> idle;
  for (const auto& bucket : table_.buckets()) {
    std::copy_if(bucket.entries.begin(), bucket.entries.end(), std::back_inserter(idle),
                 [&](const auto& entry) { return entry.last_seen + kMaintenanceInterval / 2 <= now; });
  }
  std::sort(idle.begin(), idle.end(), [](auto& one, auto& other) { return one.last_seen < other.last_seen; });
  for (const auto& entry : std::span(idle).first(std::min(idle.size(), kChecksPerMaintenance))) {
    ask({entry.contact, Method::ping, {}, {}});
  }

  // The first time finds the neighbours that joined at the same moment.
  if (maintenances_ == 1 || now >= next_refresh_) {
    commands_.push_back({0, Action::refresh, id_, {}});
  }
  if (now >= next_refresh_) {
    refresh();
  }

  // The intervals of a value's holders differ, so the first one's stores spare the others the work.
  const Seconds interval = kRefreshInterval * (1 + id_.back() / 1024.0);
  const std::vector<Id> due = values_.sweep(now, interval, kRepublishedPerMaintenance - to_republish_.size());
  to_republish_.insert(to_republish_.end(), due.begin(), due.end());
}

void Node::ask(Call call, bool hands_over) {
  call.token = hands_over ? as_hand_over(tokens_.next()) : tokens_.next();
  if (config_.ipv4 && config_.ipv6 && (call.method == Method::find_node || call.method == Method::find_value)) {
    call.token = as_dual_stack(call.token);
  }
  calls_.add(std::move(call));
}

void Node::send(const Call& call) {
  send(call.to.endpoint, write_request({call.token, call.method, id_, call.key, call.value}));
}

void Node::send(const Endpoint& to, std::string datagram) {
  outgoing_.push_back({to, seal_ ? seal_->close(datagram) : std::move(datagram)});
  ++counters_.datagrams_sent;
  counters_.bytes_sent += outgoing_.back().bytes.size();
}

// Begins and sends what there is room for.
void Node::flush() {
  while (!commands_.empty() && operations_.size() < kMaxOperations) {
    Command command = std::move(commands_.front());
    commands_.pop_front();
    begin(std::move(command));
  }
  while (!to_republish_.empty() && operations_.size() < kMaxRepublishing) {
    begin({0, Action::republish, to_republish_.back(), {}});
    to_republish_.pop_back();
  }
  while (const Call* next = calls_.next_to_send(now_.monotonic)) {
    send(*next);
  }
}

}  // namespace peercore::dht
