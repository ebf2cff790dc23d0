#include "peercore/spaces/writer_log.hpp"

#include <algorithm>
#include <array>

#include "peercore/crypto/siphash.hpp"

namespace peercore::spaces {

std::uint64_t digest_of(std::span<const Seq> numbers) noexcept {
  std::uint64_t digest = 0;
  for (const Seq number : numbers) {
    digest ^= crypto::siphash13({number, 0}, "");
  }
  return digest >> 1U;
}

Edges WriterSnapshot::edges() const {
  Edges edges;
  for (const BatchPtr& batch : batches) {
    for (const Leaf& leaf : batch->leaves()) {
      if (edges.empty() || edges.back() != leaf.seq) {
        edges.insert(edges.end(), 2, leaf.seq);
      }
      ++edges.back();
    }
  }
  return edges;
}

BatchPtr WriterSnapshot::batch_after(Seq seq) const {
  const auto found = std::ranges::upper_bound(batches, seq, {}, &Batch::end);
  return found == batches.end() ? nullptr : *found;
}

std::uint64_t WriterLog::fingerprint() const noexcept { return crypto::siphash13({seen(), digest_}, writer_); }

void WriterLog::append(const BatchPtr& batch, const Visitor& on_live) {
  if (!held_.empty() && held_.rbegin()->second.live.none()) {
    mark_changed(seen());
    held_.erase(seen());
  }
  Held& held = held_[batch->end()];
  held.batch = batch;
  mark_changed(batch->end());
  for (const Leaf& leaf : batch->leaves()) {
    if (!leaf.collection.empty()) {
      toggle(held, leaf.seq);
      on_live(leaf);
    }
  }
}

void WriterLog::remove(Seq first, Seq end, const Visitor& on_dead) {
  for (auto at = held_.upper_bound(first); at != held_.end() && at->second.batch->first() < end;) {
    Held& held = at->second;
    for (const Leaf& leaf : held.batch->leaves_from(first)) {
      if (leaf.seq >= end) {
        break;
      }
      if (held.live[leaf.seq - held.batch->first()]) {
        on_dead(leaf);
        toggle(held, leaf.seq);
        mark_changed(at->first);
      }
    }
    at = held.live.none() && at->first != seen() ? held_.erase(at) : std::next(at);
  }
}

std::shared_ptr<WriterSnapshot> WriterLog::snapshot() {
  if (!snapshot_) {
    WriterSnapshot made{writer_, seen(), digest_, fingerprint(), {}};
    made.batches.reserve(held_.size());
    for (auto& [end, held] : held_) {
      made.batches.push_back(held.prune());
    }
    snapshot_ = std::make_shared<WriterSnapshot>(std::move(made));
  }
  return snapshot_;
}

void WriterLog::take_rows(std::vector<Row>& rows) {
  for (const Seq end : changed_) {
    const auto found = held_.find(end);
    rows.push_back({writer_, end, found == held_.end() ? nullptr : found->second.prune()});
  }
  changed_.clear();
}

const BatchPtr& WriterLog::Held::prune() {
  if (live.count() != batch->leaves().size()) {
    batch = batch->pruned(live);
  }
  return batch;
}

void WriterLog::toggle(Held& held, Seq seq) {
  held.live.flip(seq - held.batch->first());
  // The hashes of neighbours cancel each other, and those of the edges remain.
  digest_ ^= digest_of(std::array{seq, seq + 1});
}

void WriterLog::mark_changed(Seq end) {
  changed_.insert(end);
  snapshot_.reset();
}

}  // namespace peercore::spaces
