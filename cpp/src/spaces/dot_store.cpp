#include "peercore/spaces/dot_store.hpp"

#include <algorithm>
#include <tuple>
#include <utility>

namespace peercore::spaces {
namespace {

// A stamp that is further ahead is valid, but does not move this copy's clock.
constexpr std::int64_t kMaxDriftMs = 60'000;
// A batch is stored again whenever it loses a leaf, so a large value gets a batch of its own.
constexpr std::size_t kFullBatchBytes = std::size_t{32} << 10U;

template <class Map>
std::vector<std::string_view> keys_of(const Map& map, std::size_t limit) {
  std::vector<std::string_view> keys;
  for (auto at = map.begin(); at != map.end() && keys.size() < limit; ++at) {
    keys.emplace_back(at->first);
  }
  return keys;
}

}  // namespace

DotStore::DotStore(std::string space, std::string writer, Signer signer)
    : space_(std::move(space)), writer_(std::move(writer)), signer_(std::move(signer)) {}

std::optional<std::string_view> DotStore::get(std::string_view collection, std::string_view key) const {
  const Dot winner = slot_of(collection, key).winner();
  return winner.log == nullptr ? std::nullopt : std::optional(winner.value());
}

std::size_t DotStore::size(std::string_view collection) const { return slots_of(collection).size(); }

std::vector<std::string_view> DotStore::keys(std::string_view collection, std::size_t limit) const {
  return keys_of(slots_of(collection), limit);
}

std::vector<std::string_view> DotStore::collections() const { return keys_of(collections_, collections_.size()); }

Seq DotStore::seen(std::string_view writer) const {
  const auto found = logs_.find(writer);
  return found == logs_.end() ? 0 : found->second.seen();
}

std::uint64_t DotStore::fingerprint() const {
  std::uint64_t all = 0;
  for (const auto& [writer, log] : logs_) {
    all ^= log.fingerprint();
  }
  return all;
}

Result<std::vector<BatchPtr>> DotStore::write(std::string_view collection, std::span<const Write> writes,
                                              std::int64_t now_ms) {
  std::vector<BatchPtr> batches;
  while (!writes.empty()) {
    Dots replaced;
    std::vector<Leaf> leaves = take_leaves(collection, writes, replaced);
    const std::string removal = encode_removal(replaced);
    if (!removal.empty()) {
      leaves.push_back({"", "", removal});
    }
    if (leaves.empty()) {
      continue;
    }
    const BatchPtr batch = Batch::sign(space_, {writer_, seen(writer_), clock_.tick(now_ms)}, leaves, signer_);
    if (!batch || collection.empty()) {
      return Error{Errc::invalid_argument, "a write needs a collection, and must fit in a batch of 2 MiB"};
    }
    remove(replaced);
    add(batch, now_ms);
    settle(writer_, nullptr);
    batches.push_back(batch);
  }
  return batches;
}

Result<bool> DotStore::apply(const BatchPtr& batch, std::int64_t now_ms, const Observer& observer) {
  if (batch->leaves().size() != batch->end() - batch->first()) {
    return Error{Errc::invalid_argument, "a new batch lacks some of its leaves"};
  }
  const Leaf& last = batch->leaves().back();
  const std::optional<Dots> replaced = decode_removal(last.collection.empty() ? last.value : "");
  if (!replaced) {
    return Error{Errc::invalid_argument, "the removal of a batch is malformed"};
  }
  const auto is_seen = [this](const auto& dots) { return std::ranges::max(dots.second) < seen(dots.first); };
  if (batch->first() != seen(batch->writer()) || !std::ranges::all_of(*replaced, is_seen)) {
    return false;
  }
  remove(*replaced);
  add(batch, now_ms);
  settle(batch->writer(), observer);
  return true;
}

void DotStore::merge(std::span<const Delta> deltas, std::int64_t now_ms, const Observer& observer) {
  for (const Delta& delta : deltas) {
    for (const BatchPtr& batch : delta.batches) {
      add(batch, now_ms);
    }
    Seq gap = 0;
    for (std::size_t run = 0; run + 1 < delta.live.size(); run += 2) {
      remove(delta.writer, gap, delta.live[run]);
      gap = delta.live[run + 1];
    }
    remove(delta.writer, gap, delta.seen);
  }
  settle("", observer);
}

void DotStore::restore(const BatchPtr& batch, std::int64_t now_ms) {
  add(batch, now_ms);
  settle("", nullptr);
}

std::vector<std::shared_ptr<WriterSnapshot>> DotStore::snapshot() {
  std::vector<std::shared_ptr<WriterSnapshot>> writers;
  writers.reserve(logs_.size());
  for (auto& [writer, log] : logs_) {
    writers.push_back(log.snapshot());
  }
  return writers;
}

std::vector<Row> DotStore::take_rows() {
  std::vector<Row> rows;
  for (auto& [writer, log] : logs_) {
    log.take_rows(rows);
  }
  return rows;
}

DotStore::Dot DotStore::Slot::winner() const {
  const auto rank = [](const Dot& dot) {
    return std::tie(dot.log->batch_of(dot.seq).stamp(), dot.log->writer(), dot.seq);
  };
  return dots.empty() ? Dot{} : *std::ranges::max_element(dots, {}, rank);
}

const DotStore::Slots& DotStore::slots_of(std::string_view collection) const {
  static const Slots kNone;
  const auto found = collections_.find(collection);
  return found == collections_.end() ? kNone : found->second;
}

const DotStore::Slot& DotStore::slot_of(std::string_view collection, std::string_view key) const {
  static const Slot kEmpty;
  const Slots& slots = slots_of(collection);
  const auto found = slots.find(key);
  return found == slots.end() ? kEmpty : found->second;
}

// Takes the writes of one batch from the front of `writes`, and leaves room for the removal.
std::vector<Leaf> DotStore::take_leaves(std::string_view collection, std::span<const Write>& writes,
                                        Dots& replaced) const {
  std::vector<Leaf> leaves;
  std::size_t bytes = 0;
  for (std::size_t taken = 0; taken < kMaxLeaves - 1 && !writes.empty(); ++taken) {
    const Leaf leaf{collection, writes.front().key, writes.front().value.value_or("")};
    bytes += leaf.bytes();
    if (taken > 0 && bytes > kFullBatchBytes) {
      break;
    }
    for (const Dot& dot : slot_of(collection, leaf.key).dots) {
      replaced[dot.log->writer()].push_back(dot.seq);
      bytes += sizeof(Seq);
    }
    if (writes.front().value) {
      leaves.push_back(leaf);
    }
    writes = writes.subspan(1);
  }
  return leaves;
}

void DotStore::add(const BatchPtr& batch, std::int64_t now_ms) {
  WriterLog& log = logs_.try_emplace(batch->writer(), batch->writer()).first->second;
  if (batch->first() < log.seen()) {
    return;
  }
  clock_.merge(batch->stamp(), now_ms, kMaxDriftMs);
  log.append(batch, [&](const Leaf& leaf) {
    touch(leaf).dots.push_back({&log, leaf.seq});
    bytes_ += leaf.bytes() + kEntryOverheadBytes;
  });
}

void DotStore::remove(std::string_view writer, Seq first, Seq end) {
  if (const auto found = logs_.find(writer); found != logs_.end()) {
    WriterLog& log = found->second;
    log.remove(first, end, [&](const Leaf& leaf) {
      std::erase(touch(leaf).dots, Dot{&log, leaf.seq});
      bytes_ -= leaf.bytes() + kEntryOverheadBytes;
    });
  }
}

void DotStore::remove(const Dots& dots) {
  for (const auto& [writer, seqs] : dots) {
    for (const Seq seq : seqs) {
      remove(writer, seq, seq + 1);
    }
  }
}

// Returns the slot of a leaf's key, and notes for `settle` what was visible there.
DotStore::Slot& DotStore::touch(const Leaf& leaf) {
  const auto collection = collections_.try_emplace(std::string(leaf.collection)).first;
  const auto slot = collection->second.try_emplace(std::string(leaf.key)).first;
  if (!std::exchange(slot->second.is_touched, true)) {
    touched_.push_back({collection, slot, slot->second.winner()});
  }
  return slot->second;
}

// Reports the touched keys that have changed, and erases those that are empty.
void DotStore::settle(std::string_view deleter, const Observer& observer) {
  for (const auto& [collection, slot, former_winner] : std::exchange(touched_, {})) {
    slot->second.is_touched = false;
    const Dot winner = slot->second.winner();
    const bool is_reported = observer && winner != former_winner;
    if (winner.log != nullptr) {
      if (is_reported) {
        observer(collection->first, {slot->first, winner.value()}, winner.log->writer());
      }
      continue;
    }
    if (is_reported) {
      observer(collection->first, {slot->first, std::nullopt}, deleter);
    }
    collection->second.erase(slot);
    if (collection->second.empty()) {
      collections_.erase(collection);
    }
  }
}

}  // namespace peercore::spaces
