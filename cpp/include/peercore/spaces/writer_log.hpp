#pragma once

#include <set>

#include "peercore/spaces/batch.hpp"

namespace peercore::spaces {

/// A set of numbers as the ascending edges of its runs: {0, 3, 7, 8} stands for 0, 1, 2 and 7.
using Edges = std::vector<Seq>;

/// The exclusive or of a 63-bit hash of each number. It detects differences, and does not resist forgery.
[[nodiscard]] std::uint64_t digest_of(std::span<const Seq> numbers) noexcept;

/// A `WriterLog` at one moment. It shares the batches with the log.
struct WriterSnapshot {
  std::string writer;
  Seq seen = 0;
  std::uint64_t digest = 0;  ///< of `edges()`
  std::uint64_t fingerprint = 0;
  std::vector<BatchPtr> batches;

  /// Returns the edges of the live dots.
  [[nodiscard]] Edges edges() const;
  /// The first batch that ends after `seq`, or null.
  [[nodiscard]] BatchPtr batch_after(Seq seq) const;
};

/// A batch to store in place of the one with the same writer and end. A null batch is to be deleted.
struct Row {
  std::string_view writer;
  Seq end = 0;
  BatchPtr batch;
};

/// What a copy knows of one writer: how many of its dots it has seen, and the batches of those that are live.
///
/// A dot that is seen and not live is dead, so there are no tombstones. The last batch stays even if it is dead,
/// because its signature proves `seen`. Dead leaves are pruned when a batch is handed out. Not thread-safe.
class WriterLog {
 public:
  using Visitor = std::function<void(const Leaf&)>;

  explicit WriterLog(std::string_view writer) : writer_(writer) {}

  [[nodiscard]] const std::string& writer() const noexcept { return writer_; }
  [[nodiscard]] Seq seen() const noexcept { return held_.empty() ? 0 : held_.rbegin()->first; }
  /// A hash of the writer, of `seen` and of the live dots.
  [[nodiscard]] std::uint64_t fingerprint() const noexcept;
  /// The dot must be live.
  [[nodiscard]] const Batch& batch_of(Seq seq) const { return *held_.upper_bound(seq)->second.batch; }

  /// Visits the leaves that become live. The batch must not begin before `seen`.
  void append(const BatchPtr& batch, const Visitor& on_live);
  /// Visits and removes the live dots in [first, end).
  void remove(Seq first, Seq end, const Visitor& on_dead);

  [[nodiscard]] std::shared_ptr<WriterSnapshot> snapshot();
  /// Appends the batches that have changed since the last call.
  void take_rows(std::vector<Row>& rows);

 private:
  struct Held {
    BatchPtr batch;
    LeafSet live;

    const BatchPtr& prune();
  };

  void toggle(Held& held, Seq seq);
  void mark_changed(Seq end);

  std::string writer_;
  std::map<Seq, Held> held_;  // by the end of the batch
  std::set<Seq> changed_;
  std::uint64_t digest_ = 0;
  std::shared_ptr<WriterSnapshot> snapshot_;  // null after a change
};

}  // namespace peercore::spaces
