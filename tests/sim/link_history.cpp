#include "sim/link_history.hpp"

#include <algorithm>
#include <sstream>
#include <utility>

namespace peercore::link::sim {
namespace {

// Small enough that every bound is met in a short history.
Settings tight() {
  Settings settings;
  settings.max_queue_bytes = std::size_t{400} << 10U;
  settings.max_unfinished_bytes = std::size_t{250} << 10U;
  settings.window_bytes = std::size_t{64} << 10U;
  settings.rekey_records = 50;
  settings.shared_compression = true;
  return settings;
}

std::string text_of(int life, std::size_t lane, std::uint64_t number, std::size_t padding) {
  std::string text = std::to_string(life) + " " + std::to_string(lane) + " " + std::to_string(number) + " ";
  text.append(padding, static_cast<char>('a' + number % 26));
  return text;
}

}  // namespace

LinkHistory::LinkHistory(std::uint64_t seed, const Trouble& trouble) : random_(seed), trouble_(trouble) {
  for (std::size_t side = 0; side < kSides; ++side) {
    sides_[side] = std::make_unique<Side>(*this, side, tight());
  }
}

void LinkHistory::Side::on_open(Link& /*link*/, bool /*restarted*/) {
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    goes_on_from[lane] = unacknowledged[lane].empty() ? next_sent[lane] : unacknowledged[lane].front().number;
  }
}

void LinkHistory::fault(const std::string& what) {
  if (faults_.size() < 10) {
    faults_.push_back(what);
  }
}

void LinkHistory::send(std::size_t from) {
  Side& side = *sides_[from];
  const std::uint64_t kind = below(100);
  const std::size_t size = kind < 90 ? below(400) : kind < 98 ? below(std::uint64_t{30} << 10U) : below(200 << 10U);
  SendOptions options;
  options.awaited = below(4) == 0;
  auto lane = static_cast<std::size_t>(below(10) == 0 ? Lane::huge : size < 60'000 ? Lane::small : Lane::large);
  if (below(8) == 0) {
    lane = static_cast<std::size_t>(size < 60'000 ? Lane::background : Lane::high_large);
  }
  options.lane = static_cast<Lane>(lane);
  if (below(8) == 0) {  // if it arrived, it would count as altered
    if (const auto place = side.node.session().send(testing::one_way("n", std::string(size, '?')), options);
        place && !side.node.session().cancel(place.value())) {
      fault("an unsent message could not be cancelled");
    }
    return;
  }
  const std::string text = text_of(side.life, lane, side.next_sent[lane], size);
  const Result<Place> place = side.node.session().send(testing::one_way("n", text), options);
  if (place) {
    side.unacknowledged[lane].push_back({side.next_sent[lane]++, place.value().end});
  } else if (place.error().code != Errc::link_queue_full) {
    fault("send: " + place.error().message());
  }
}

void LinkHistory::on_message(std::size_t to, const Message& message) {
  Side& side = *sides_[to];
  Side& sender = *sides_[1 - to];
  ++delivered_;
  std::istringstream text{std::string(message.payload.substr(0, 60))};
  int life = 0;
  std::size_t lane = 0;
  std::uint64_t number = 0;
  text >> life >> lane >> number;
  const std::size_t head = text_of(life, lane, number, 0).size();
  if (lane >= kLanes || message.payload != text_of(life, lane, number, message.payload.size() - head)) {
    fault("a message was altered");
    return;
  }
  if (life != side.other_life) {
    side.other_life = life;
    side.next_expected = {};
  }
  const std::uint64_t expected =
      side.reborn[lane] && life == sender.life ? sender.goes_on_from[lane] : side.next_expected[lane];
  if (number != expected || number > side.next_expected[lane]) {
    fault("node " + std::to_string(to) + " got message " + std::to_string(number) + " in place of " +
          std::to_string(expected));
  }
  side.next_expected[lane] = number + 1;
  side.reborn[lane] = false;
}

void LinkHistory::on_acknowledged(std::size_t from, Place up_to) {
  const auto lane = static_cast<std::size_t>(up_to.lane);
  std::deque<Sent>& waiting = sides_[from]->unacknowledged[lane];
  while (!waiting.empty() && waiting.front().end <= up_to.end) {
    if (sides_[1 - from]->other_life == sides_[from]->life && !sides_[1 - from]->reborn[lane] &&
        waiting.front().number >= sides_[1 - from]->next_expected[lane]) {
      fault("an acknowledged message never arrived");
    }
    waiting.pop_front();
  }
}

void LinkHistory::connect() {
  const std::size_t dials = below(kSides);
  Connection connection;
  for (std::size_t side = 0; side < kSides; ++side) {
    const auto role = side == dials ? crypto::LinkHandshake::Role::initiator : crypto::LinkHandshake::Role::responder;
    connection.ends[side] =
        std::make_unique<Link>(sides_[side]->node.link_context(), *sides_[side], Link::Options{role, {}}, now_);
  }
  connections_open_.push_back(std::move(connection));
  ++connections_;
}

// The end writes, and the other one reads at most `piece` bytes of what is under way.
void LinkHistory::move(Connection& connection, std::size_t from, std::uint64_t piece) {
  std::string& under_way = connection.under_way[from];
  if (Link* const writer = connection.ends[from].get(); writer != nullptr && under_way.size() < 200'000) {
    const std::string_view output = writer->output(now_);
    const std::size_t taken = std::min<std::size_t>(output.size(), piece);
    under_way.append(output.substr(0, taken));
    writer->sent(taken);
  }
  const std::string part = under_way.substr(0, piece);
  under_way.erase(0, part.size());
  if (Link* const reader = connection.ends[1 - from].get();
      reader != nullptr && (!part.empty() || reader->is_behind())) {
    if (const Result<void> taken = reader->receive(part, now_); !taken && taken.error().code != Errc::link_lost) {
      fault(taken.error().message());
    }
  }
}

void LinkHistory::pass_time(Seconds by) {
  now_ += by;
  for (Connection& connection : connections_open_) {
    for (const auto& end : connection.ends) {
      if (end && end->next_time() <= now_) {
        static_cast<void>(end->on_time(now_));
      }
    }
  }
}

// One side is gone; a part of what it wrote may still arrive.
void LinkHistory::cut(Connection& connection) {
  const std::size_t side = below(kSides);
  connection.ends[side].reset();
  std::string& under_way = connection.under_way[side];
  under_way.resize(below(under_way.size() + 1));
}

void LinkHistory::restart(std::size_t which) {
  for (Connection& connection : connections_open_) {
    connection.ends[which].reset();
  }
  Side& side = *sides_[which];
  side.node.restart();
  ++side.life;
  side.next_sent = {};
  side.unacknowledged = {};
  side.reborn.fill(true);
}

void LinkHistory::leave(std::size_t which) {
  Side& side = *sides_[which];
  const Link* const link = side.node.session().link();
  if (std::exchange(side.leaving, true)) {
    return;
  }
  side.must_be_heard = link != nullptr && link->open() && !sides_[1 - which]->leaving;
  for (const Connection& connection : connections_open_) {
    if (connection.ends[which]) {
      connection.ends[which]->leave(Reason::leaving, now_);
    }
  }
}

// A process waits until the other one has read its last words.
void LinkHistory::end_life_of_who_has_left() {
  for (std::size_t which = 0; which < kSides; ++which) {
    const bool quiet = std::all_of(connections_open_.begin(), connections_open_.end(), [&](const Connection& one) {
      return !one.ends[which] && (!one.ends[1 - which] || one.under_way[which].empty());
    });
    Side& side = *sides_[which];
    if (side.leaving && quiet) {
      if (side.must_be_heard && side.node.session().waiting_bytes() != 0) {
        fault("node " + std::to_string(which) + " left before all that it had sent was taken");
      }
      restart(which);
      side.leaving = false;
      side.reborn.fill(false);
    }
  }
}

void LinkHistory::forget_dead_connections() {
  for (Connection& connection : connections_open_) {
    for (std::size_t side = 0; side < kSides; ++side) {
      auto& end = connection.ends[side];
      const bool alone = !connection.ends[1 - side] && connection.under_way[1 - side].empty();
      if (end && (alone || (end->ended() && end->output(now_).empty()))) {
        end.reset();
      }
    }
  }
  std::erase_if(connections_open_, [](const Connection& one) { return !one.ends[0] && !one.ends[1]; });
}

void LinkHistory::check_memory() {
  for (const auto& side : sides_) {
    // The queue, the message that was one too many, the unfinished ones, output buffers and what the pool keeps.
    constexpr std::size_t kMost = (std::size_t{400 + 200 + 250} << 10U) + 4 * OutputBuffers::kBytes + (16U << 10U) * 8;
    if (side->node.link_context().memory_bytes() > kMost) {
      fault("a node holds " + std::to_string(side->node.link_context().memory_bytes()) + " bytes");
    }
  }
}

void LinkHistory::step() {
  const std::uint64_t what = below(100);
  const bool both_there = !sides_[0]->leaving && !sides_[1]->leaving;
  if (both_there && (connections_open_.empty() || (trouble_.both_dial && what == 0 && connections_open_.size() < 3))) {
    connect();
  } else if (what < 30) {
    if (const std::size_t from = below(kSides); !sides_[from]->leaving) {
      send(from);
    }
  } else if (trouble_.leaves && what == 33 && below(4) == 0) {
    leave(below(kSides));
  } else if (trouble_.cuts && what == 30) {
    cut(connections_open_[below(connections_open_.size())]);
  } else if (trouble_.restarts && what == 31 && below(4) == 0) {
    restart(below(kSides));
  } else if (trouble_.holds && what == 32) {
    sides_[below(kSides)]->node.session().hold(static_cast<Hold>(below(3)));
  } else if (what < 40) {
    pass_time(Seconds{0.002});
  } else if (!connections_open_.empty()) {
    const std::uint64_t piece = below(3) == 0 ? 1 + below(50) : 1 + below(70'000);
    move(connections_open_[below(connections_open_.size())], below(kSides), piece);
  }
  forget_dead_connections();
  end_life_of_who_has_left();
}

void LinkHistory::run(int steps) {
  for (int i = 0; i < steps; ++i) {
    step();
  }
  check_memory();
}

bool LinkHistory::all_acknowledged() const {
  return std::all_of(sides_.begin(), sides_.end(), [](const auto& side) {
    return std::all_of(side->unacknowledged.begin(), side->unacknowledged.end(),
                       [](const auto& waiting) { return waiting.empty(); });
  });
}

void LinkHistory::settle() {
  for (const auto& side : sides_) {
    side->node.session().hold(Hold::none);
  }
  for (int turn = 0; turn < 5000 && !all_acknowledged(); ++turn) {
    end_life_of_who_has_left();
    if (connections_open_.empty()) {
      connect();
    }
    for (Connection& connection : connections_open_) {
      for (std::size_t side = 0; side < kSides; ++side) {
        move(connection, side, 100'000);
      }
    }
    pass_time(Seconds{0.01});
    forget_dead_connections();
  }
  if (!all_acknowledged()) {
    fault("messages are left over");
  }
  for (std::size_t from = 0; from < kSides; ++from) {
    const Side& receiver = *sides_[1 - from];
    const bool any = sides_[from]->next_sent != std::array<std::uint64_t, kLanes>{};
    if (any && receiver.other_life == sides_[from]->life && receiver.next_expected != sides_[from]->next_sent) {
      fault("node " + std::to_string(from) + " sent more than arrived");
    }
    if (sides_[from]->node.session().waiting_bytes() != 0) {
      fault("a queue is not empty");
    }
  }
}

}  // namespace peercore::link::sim
