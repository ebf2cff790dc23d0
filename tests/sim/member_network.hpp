#pragma once

#include <algorithm>
#include <deque>
#include <functional>
#include <map>
#include <set>
#include <unordered_map>

#include "members/plain_records.hpp"

namespace peercore::members::testing {

/// Deciders in virtual time, on links with one delay. It also stands in for the driver's retries of a seed.
class MemberNetwork {
 public:
  /// What a frame costs beyond its bytes: its packet, the link's framing, and its share of the acknowledgements.
  static constexpr std::size_t kFrameOverhead = 180;

  struct Process {
    std::unique_ptr<PlainMember> member;  ///< null once it has ended
    Id id{};
    std::size_t seed = 0;
    bool refuses = false;  ///< after its end; otherwise its host is silent
    Seconds frozen_until{};
    Seconds poll_at = Seconds::max();
    Seconds seed_due{};
    std::set<std::size_t> neighbours{};
  };

  /// Different numbers give different rings.
  explicit MemberNetwork(std::size_t ring = 0) : first_number_(ring * 2048) {}

  std::size_t add(std::size_t seed = 0, bool listens = true) {
    const std::size_t index = all.size();
    const RecordPtr record = record_of(first_number_ + index, 1, 1, listens);
    const auto open = [this](std::string_view text) {  // all share one copy of a record
      RecordPtr& shared = records_[get_number<5>(text.data())];
      return shared ? shared : shared = open_plain(text);
    };
    all.push_back({std::make_unique<PlainMember>(record, now, open), record->id, seed});
    poll_in(index, {});
    return index;
  }

  /// The kernel closes its connections.
  void kill(std::size_t index) {
    all[index].member.reset();
    all[index].refuses = true;
    for (const std::size_t peer : all[index].neighbours) {
      act(peer, delay, [id = all[index].id](Membership& member) { member.on_link(id, false); });
      act(peer, 3 * delay + Seconds{0.03}, [id = all[index].id](Membership& member) { member.on_refused(id); });
    }
  }

  void leave(std::size_t index) {
    all[index].member->leave();
    poll(index);
    kill(index);
  }

  void run_for(double seconds) {
    const Seconds end = now + Seconds{seconds};
    while (!events_.empty() && events_.begin()->first <= end) {
      const auto event = events_.extract(events_.begin());
      now = event.key();
      event.mapped()();
    }
    now = end;
  }

  /// Returns the seconds until all that run list just each other, with the latest records; at most 300.
  double settle() {
    const Seconds begun = now;
    while (!is_right() && now < begun + Seconds{300}) {
      run_for(0.05);
    }
    return (now - begun).count();
  }

  std::deque<Process> all;
  Seconds now{};
  Seconds delay{0.001};
  std::function<bool(std::size_t, std::size_t)> can_link = [](std::size_t, std::size_t) { return true; };
  /// Called when a member lists one as dead that still runs.
  std::function<void(std::size_t, std::size_t)> on_false_death;
  std::size_t bytes = 0;

 private:
  [[nodiscard]] std::size_t index_of(const Id& id) const { return id[3] - first_number_; }

  [[nodiscard]] bool is_right() const {
    Table truth;
    for (const Process& each : all) {
      if (each.member) {
        truth.put(each.member->own());
      }
    }
    return std::ranges::all_of(
        all, [&](const Process& each) { return !each.member || each.member->table().digests() == truth.digests(); });
  }

  void act(std::size_t index, Seconds after, std::function<void(Membership&)> action) {
    events_.emplace(std::max(now + after, all[index].frozen_until), [this, index, action = std::move(action)] {
      if (all[index].member) {
        all[index].member->advance(now);
        action(*all[index].member);
        poll_in(index, {});
      }
    });
  }

  void poll_in(std::size_t index, Seconds after) {
    const Seconds at = std::max(now + after, all[index].frozen_until);
    if (at < all[index].poll_at) {
      all[index].poll_at = at;
      events_.emplace(at, [this, index] {
        if (all[index].member && all[index].poll_at == now) {
          poll(index);
        }
      });
    }
  }

  void poll(std::size_t index) {
    Process& process = all[index];
    process.member->advance(now);
    if (now >= process.seed_due && process.member->is_worth_greeting(all[process.seed].id)) {
      process.seed_due = now + Seconds{4};
      process.member->greet(all[process.seed].id);
    }
    Effects effects = process.member->poll();
    process.poll_at = Seconds::max();
    poll_in(index, effects.next_poll);
    for (auto& each : effects.frames) {
      carry(index, index_of(each.first), std::move(each.second));
    }
    for (const Id& id : effects.changed) {
      const Member* const listed = process.member->table().find(id);
      if (listed != nullptr && !is_living(listed->state.status) && all[index_of(id)].member) {
        on_false_death(index, index_of(id));
      }
    }
    for (const auto& [id, up] : effects.neighbours) {
      process.neighbours.erase(index_of(id));
      if (up) {
        process.neighbours.insert(index_of(id));
      }
    }
    for (const Id& id : effects.dials) {
      const Process& peer = all[index_of(id)];
      const bool opens = peer.member && peer.frozen_until <= now && can_link(index, index_of(id));
      act(index, opens || peer.refuses ? 6 * delay : Seconds{10},
          [id, opens](Membership& member) { member.on_link(id, opens); });
    }
  }

  void carry(std::size_t from, std::size_t to, std::string frame) {
    bytes += frame.size() + kFrameOverhead;
    if (can_link(from, to)) {
      act(to, delay, [id = all[from].id, frame = std::move(frame)](Membership& member) {
        if (!member.on_frame(id, frame)) {
          std::abort();
        }
      });
    }
  }

  std::size_t first_number_;
  std::multimap<Seconds, std::function<void()>> events_;
  std::unordered_map<std::uint64_t, RecordPtr> records_;
};

}  // namespace peercore::members::testing
