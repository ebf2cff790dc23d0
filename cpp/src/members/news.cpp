// How records and states are merged, passed on, repaired and forgotten.

#include <bit>
#include <limits>

#include "peercore/base/big_endian.hpp"
#include "peercore/members/membership.hpp"

namespace peercore::members {
namespace {

constexpr Seconds kForgetAfter{30.0};
constexpr Seconds kSweepInterval{5.0};
/// More accusers would not shorten the timeout, so they are no news.
constexpr int kMaxAccusers = 3;
constexpr std::uint32_t kMaxMismatchesPerRepair = 64;

}  // namespace

void Membership::set_record(const RecordPtr& own) {
  table_.put({own, {own->rank, own->version}});
  spread(id_, id_, true);
}

void Membership::remember(const RecordPtr& record) {
  const State state{.rank = record->rank, .version = record->version, .status = Status::remembered};
  const Member* const known = table_.find(record->id);
  if (known == nullptr || (!is_living(known->state.status) && known->state.stamp() < state.stamp())) {
    const State* const last = table_.find_tombstone(record->id);
    store({record, last != nullptr && last->stamp() == state.stamp() ? *last : state, now_});
    evict();
  }
}

void Membership::expel(const Id& id) {
  if (id != id_) {
    table_.erase(id);
    part(id);
    suspects_.erase(id);
    retries_.erase(id);
    effects_.changed.insert(id);
  }
}

void Membership::leave() {
  Member member = own();
  member.state.status = Status::left;
  table_.put(member);
  spread(id_, id_, false);
  while (!contacts_.empty()) {
    part(Id(contacts_.begin()->first));
  }
}

void Membership::resume() {
  if (std::exchange(newer_run_, nullptr)) {
    retries_.clear();
    doubt_all();
  }
}

bool Membership::on_news(const Id& from, const Item& news) {
  if (!needs_record(from, news)) {
    return true;
  }
  if (news.bytes.empty()) {
    send(from, {Kind::want, 0, news.id});
    return true;
  }
  const RecordPtr record = host_.open(news.bytes);
  if (!record) {
    return true;
  }
  if (record->id != news.id || std::tuple(record->rank, record->version) != news.state.stamp()) {
    return false;
  }
  if (news.id == id_ && record->rank < own().state.rank) {
    predecessor_ = record;
  } else if (news.id == id_) {
    on_newer_run(from, record, news.state);
  } else {
    take_record(from, record, news.state);
  }
  return true;
}

// Acts on news as far as the known record allows.
bool Membership::needs_record(const Id& from, const Item& news) {
  const State& state = news.state;
  const Member* const known = table_.find(news.id);
  if (known == nullptr) {
    const State* const last = table_.find_tombstone(news.id);
    const bool is_stale = last != nullptr && last->rank == state.rank && state.age() <= last->age();
    if (is_stale && is_living(state.status)) {
      State verdict = state;
      verdict.status = last->status == Status::left ? Status::left : Status::dead;
      send(from, {Kind::news, 0, news.id, verdict});
    }
    return !is_stale && state.status == Status::alive;
  }
  if (state.stamp() > known->state.stamp()) {
    return state.status == Status::alive || state.status == Status::left || is_living(known->state.status);
  }
  if (news.id == id_) {
    on_own_news(from, state);
    return state.rank < own().state.rank && !news.bytes.empty();
  }
  if (state.order() < known->state.order()) {
    correct(from, *known, state);
  }
  if (state.stamp() == known->state.stamp()) {
    merge(from, *known, state);
  }
  return false;
}

void Membership::take_record(const Id& from, const RecordPtr& record, State state) {
  const Id& id = record->id;
  const Member* const known = table_.find(id);
  const bool is_new_run = known != nullptr && known->state.rank != state.rank;
  state.status = state.status == Status::dead ? Status::doubted : state.status;
  if (is_new_run && from == id && is_living(known->state.status)) {
    outboxes_[id].predecessor = known->record;  // so that it can look whether that still runs
  }
  suspects_.erase(id);
  store({record, state, now_, from[0]});
  spread(id, from, true);
  if (is_new_run && from != id && is_neighbour(id)) {
    part(id);  // the link leads to the older run, which has just been told
  }
  retries_.erase(id);
  evict();
}

// Takes a state for the record that is known. `from` is this member for its own verdicts.
void Membership::merge(const Id& from, const Member& known, State state) {
  const Id id = known.record->id;
  const State old = known.state;
  const bool is_gone_but_linked = state.status == Status::gone && is_neighbour(id);
  if (is_gone_but_linked) {
    state.status = Status::suspect;
  } else if (state.status == Status::dead && from != id_) {
    state.status = Status::doubted;
  }
  // Only a sign of life revives a member. A suspicion could otherwise go round for ever.
  const bool applies = is_living(old.status) || state.status == Status::alive || state.status > Status::dead;
  State next = applies && state.order() > old.order() ? state : old;
  next.has_twin = old.has_twin || state.has_twin;
  if (state.age() == old.age() && is_living(old.status)) {
    next.accusers = old.accusers | (std::popcount(old.accusers) < kMaxAccusers ? state.accusers : 0U);
  }
  if (next != old) {
    const bool goes_on = next.age() == old.age() && next.status == old.status;
    store({known.record, next, goes_on ? known.since : now_, known.source});
    if (next.status != Status::dead) {
      spread(id, from, false);
    }
  }
  if (is_gone_but_linked && state.age() == next.age() && suspects_.contains(id)) {
    suspects_[id] = true;
  }
}

// Most stale news has merely crossed ours. But digests cover neither the departed nor the sender's other runs.
void Membership::correct(const Id& from, const Member& known, const State& stale) {
  const Id& id = known.record->id;
  const bool is_older_run = from == id && stale.rank < known.state.rank;
  if (stale.status == Status::alive && (is_older_run || !is_living(known.state.status))) {
    tell(from, id, is_older_run);
    State state = known.state;
    state.has_twin |= is_older_run;
    merge(from, known, state);
  }
}

void Membership::on_own_news(const Id& from, const State& state) {
  Member member = own();
  member.state.has_twin |= state.has_twin && state.rank == member.state.rank;
  const bool must_refute = state.order() > member.state.order();
  member.state.incarnation = must_refute ? state.incarnation + 1 : member.state.incarnation;
  table_.put(member);
  if (!must_refute) {
    return;
  }
  ++counters_.refutations;
  ill_health_ += state.status == Status::suspect ? 1 : 0;
  if (state.incarnation == std::numeric_limits<std::uint32_t>::max()) {
    set_record(host_.sign(0));
  }
  spread(id_, id_, false);
  tell(from, id_, !is_living(state.status));  // it may have forgotten the record
}

// The run that joins last wins, whatever the clocks say.
void Membership::on_newer_run(const Id& from, const RecordPtr& record, State state) {
  if (!has_joined_ || !is_living(state.status)) {
    has_joined_ |= is_living(state.status);  // two new runs must not outbid each other for ever
    predecessor_ = record;
    resume();
    set_record(host_.sign(record->rank));
    tell(from, id_, true);
    return;
  }
  newer_run_ = record;
  state.has_twin = true;
  send(from, {Kind::news, 0, id_, state});
  while (!contacts_.empty()) {
    part(Id(contacts_.begin()->first));
  }
}

// Every change to another member goes through here.
void Membership::store(const Member& member) {
  const Id& id = member.record->id;
  const Status status = member.state.status;
  const bool was_living = is_living(status_of(id));
  table_.put(member);
  effects_.changed.insert(id);
  must_choose_ = true;
  if (is_living(status) && status != Status::alive) {
    suspects_.try_emplace(id, false);
    if (status != Status::doubted && is_neighbour(id)) {
      probe(id, contacts_.at(id));  // to confirm it
    }
    return;
  }
  suspects_.erase(id);
  if (was_living && !is_living(status)) {
    plan_roll_call(status != Status::left && member.record->listens);
    if (status == Status::left) {
      drop(id);
      outboxes_.erase(id);  // or the node would redial it to deliver them
    } else if (is_neighbour(id)) {
      tell(id, id, false);  // so that it can refute
      part(id);
    }
  }
  if (was_living != is_living(status)) {
    retries_.erase(id);
  }
}

void Membership::spread(const Id& about, const Id& except, bool with_record) {
  for (const auto& [peer, contact] : contacts_) {
    if (peer != except && contact.phase >= (about == id_ ? Phase::greeted : Phase::exchanging)) {
      tell(peer, about, with_record);
    }
  }
}

// One mismatch is usually news on its way. A lasting one is a record that one side refuses, so repairs back off.
void Membership::compare_digest(const Id& from, Contact& contact, std::uint32_t digest) {
  const bool differs = contact.phase == Phase::neighbour && digest != table_.digest();
  const std::uint32_t count = contact.mismatches = differs ? contact.mismatches + 1 : 0;
  if (count > 1 && (std::has_single_bit(count) || count % kMaxMismatchesPerRepair == 0)) {
    ++counters_.repairs;
    send(from, {Kind::digests});
  }
}

void Membership::send_differences(const Id& to, std::string_view digests) {
  if (std::exchange(outboxes_[to].has_summary, true)) {
    return;
  }
  for (const auto& [id, member] : table_.all()) {
    const std::uint64_t theirs = get_number<4>(&digests[4 * bucket_of(id)]);
    if (is_living(member.state.status) && theirs != table_.digests()[bucket_of(id)]) {
      tell(to, id, theirs == 0);
    }
  }
}

void Membership::forget_departed() {
  if (now_ < sweep_due_ || table_.living() == table_.all().size()) {
    return;
  }
  sweep_due_ = now_ + kSweepInterval;
  std::vector<Id> departed;
  for (const auto& [id, member] : table_.all()) {
    if (!is_living(member.state.status) && now_ >= member.since + kForgetAfter && !host_.keeps(id)) {
      departed.push_back(id);
    }
  }
  for (const Id& id : departed) {
    expel(id);
  }
}

void Membership::evict() {
  while (const std::optional<Id> id = table_.excess(id_)) {
    expel(*id);
  }
}

}  // namespace peercore::members
