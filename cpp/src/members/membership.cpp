// The decider's clock, and the frames that come and go.

#include "peercore/members/membership.hpp"

#include <algorithm>

#include "peercore/base/big_endian.hpp"

namespace peercore::members {
namespace {

constexpr Seconds kTick{0.25};
/// After news has been passed on, further news is collected for this long.
constexpr Seconds kBatch{0.02};
/// A longer step means that the driver was blocked. Responses may be waiting unread, so the rest does not count.
constexpr Seconds kMaxStep{0.4};
/// During such a pause, members may have departed and been forgotten by all others.
constexpr Seconds kLongPause{25.0};

}  // namespace

Membership::Membership(Host host, const RecordPtr& own, Seconds now)
    : host_(std::move(host)), id_(own->id), driver_time_(now) {
  table_.put({own, {own->rank, own->version}});
}

void Membership::advance(Seconds now) {
  const Seconds step = now - std::exchange(driver_time_, now);
  now_ += std::clamp(step, Seconds{0}, kMaxStep);
  if (step > kLongPause && !newer_run_) {
    doubt_all();
  }
}

Effects Membership::poll() {
  const bool is_tick = now_ + kBatch / 4 >= tick_due_;  // a timer may fire a little early
  tick_due_ = is_tick ? now_ + kTick : tick_due_;
  if (!newer_run_ && own().state.status != Status::left) {
    if (is_tick) {
      start_probes();
      expire_suspicions();
      call_roll();
      forget_departed();
    }
    if (std::exchange(must_choose_, false) || is_tick) {
      choose_neighbours();
    }
  }
  const bool is_news_due = now_ >= news_due_;
  std::erase_if(outboxes_, [&](const auto& each) {
    if (!is_news_due && !each.second.is_urgent) {
      return false;
    }
    news_due_ = each.second.is_urgent ? news_due_ : now_ + kBatch;
    write(each.first, each.second);
    return true;
  });
  effects_.next_poll = outboxes_.empty() ? tick_due_ - now_ : kBatch;
  return std::exchange(effects_, {});
}

bool Membership::on_frame(const Id& from, std::string_view frame) {
  const auto items = parse(frame);
  if (!items || from == id_) {
    return false;
  }
  on_heard(from);
  return std::ranges::all_of(*items, [&](const Item& item) {
    if (item.kind == Kind::news) {
      return on_news(from, item);
    }
    on_item(from, item);
    return true;
  });
}

void Membership::on_item(const Id& from, const Item& item) {
  if (item.kind == Kind::hello || item.kind == Kind::welcome) {
    on_greeting(from, item);
    return;
  }
  if (item.kind == Kind::want) {
    tell(from, item.id, true);
    return;
  }
  const auto found = contacts_.find(from);
  if (found == contacts_.end() && item.kind == Kind::ping) {
    send(from, {Kind::bye});
  }
  if (found == contacts_.end() || found->second.phase == Phase::dialling) {
    return;
  }
  Contact& contact = found->second;
  const auto subject = contacts_.find(item.id);
  switch (item.kind) {
    case Kind::bye:
      drop(from);
      break;
    case Kind::spare:
      if (has_successors_ && !contact.is_wanted) {
        part(from);
      }
      break;
    case Kind::ping:
      send(from, {.kind = Kind::ack, .number = table_.digest(), .serial = item.serial});
      offer_to_part(from, contact);
      if (contact.phase == Phase::exchanging && !contact.pinged_at) {
        probe(from, contact);
      }
      compare_digest(from, contact, item.number);
      break;
    case Kind::ack:
      compare_digest(from, contact, item.number);
      on_ack(from, contact, item.serial);
      break;
    case Kind::ask:
      if (is_neighbour(item.id)) {
        subject->second.askers.insert(from);
        probe(item.id, subject->second);
      }
      break;
    case Kind::vouch:
      if (is_neighbour(item.id) && subject->second.probe == Probe::indirect) {
        subject->second.probe = Probe::none;
      }
      break;
    default:
      send_differences(from, item.bytes);
  }
}

void Membership::send(const Id& to, const Item& item) {
  Outbox& outbox = outboxes_[to];
  outbox.items.push_back(item);
  outbox.is_urgent = true;
}

void Membership::tell(const Id& to, const Id& about, bool with_record) {
  Outbox& outbox = outboxes_[to];
  outbox.news[about] |= with_record;
  outbox.is_urgent |= about == id_;
}

// News goes first, so an ack shows that all which was asked for before its ping has arrived.
void Membership::write(const Id& to, const Outbox& outbox) {
  std::string* frame = nullptr;
  const auto add = [&](const Item& item) {
    if (frame == nullptr || frame->size() >= kFullFrameBytes) {
      frame = &effects_.frames.emplace_back(to, "").second;
    }
    append(*frame, item);
  };
  for (const auto& [id, with_record] : outbox.news) {
    if (const Member* const member = table_.find(id)) {
      State state = member->state;
      // An old verdict may stem from a partition, so it must not be taken on trust.
      const bool is_old_verdict = state.status == Status::gone && now_ > member->since + kMaxStep;
      state.status = is_old_verdict || state.status == Status::remembered ? Status::dead : state.status;
      add({Kind::news, 0, id, state, with_record ? member->record->bytes : std::string_view()});
    }
  }
  if (const RecordPtr& record = outbox.predecessor) {
    add({Kind::news, 0, to, {record->rank, record->version}, record->bytes});
  }
  for (Item item : outbox.items) {
    std::array<char, sizeof(Digests)> bytes{};
    if (item.kind == Kind::digests) {
      char* end = bytes.data();
      for (const std::uint32_t digest : table_.digests()) {
        end = put_number<4>(end, digest);
      }
      item.bytes = {bytes.data(), bytes.size()};
    }
    add(item);
  }
}

}  // namespace peercore::members
