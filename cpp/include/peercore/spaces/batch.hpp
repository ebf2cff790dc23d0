#pragma once

#include <bitset>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/crdt/hlc.hpp"

namespace peercore::spaces {

/// A writer is one start of one member. Its id is 8 random bytes and then the member's public key.
inline constexpr std::size_t kStartBytes = 8;
inline constexpr std::size_t kWriterBytes = kStartBytes + 32;
inline constexpr std::size_t kMaxLeaves = 256;
/// The size limit for all leaves of a batch together.
inline constexpr std::size_t kMaxBatchBytes = std::size_t{2} << 20U;

/// The number of a write among those of its writer, from 0. A writer and a number are a *dot*.
using Seq = std::uint64_t;
/// Dots, by the id of their writer.
using Dots = std::map<std::string_view, std::vector<Seq>>;
/// Some leaves of a batch, by their position.
using LeafSet = std::bitset<kMaxLeaves>;
/// Returns the writer's Ed25519 signature of a message.
using Signer = std::function<std::string(std::string_view)>;

/// One write. A leaf without a collection is a *removal*: its value lists the dots that its batch replaces or deletes.
struct Leaf {
  std::string_view collection;
  std::string_view key;
  std::string_view value;
  Seq seq = 0;

  [[nodiscard]] std::size_t bytes() const noexcept { return collection.size() + key.size() + value.size(); }
};

[[nodiscard]] std::string encode_removal(const Dots& dots);
/// Nothing for a malformed value. The result points into `value`.
[[nodiscard]] std::optional<Dots> decode_removal(std::string_view value);

class Batch;
using BatchPtr = std::shared_ptr<Batch>;

/// Consecutive writes of one writer under one signature (docs/internals/formats/space_state.md).
///
/// The signature covers the root of a Merkle tree, so it stays valid when leaves are pruned. A batch is immutable, and
/// therefore thread-safe. Its leaves point into its record.
class Batch {
 public:
  struct Header {
    std::string writer;
    Seq first = 0;
    crdt::Hlc stamp;
  };

  /// Null for a malformed record. It does not check the signature.
  [[nodiscard]] static BatchPtr parse(std::string_view writer, std::string_view record);
  /// Numbers the leaves from `header.first`. Null if they pass a limit.
  [[nodiscard]] static BatchPtr sign(std::string_view space, const Header& header, std::span<const Leaf> leaves,
                                     const Signer& signer);

  Batch(const Batch&) = delete;
  Batch& operator=(const Batch&) = delete;

  /// Whether its writer has signed it for this space.
  [[nodiscard]] bool verify(std::string_view space) const;
  /// A copy in which each subtree without a leaf of `kept` is replaced by its hash.
  [[nodiscard]] BatchPtr pruned(const LeafSet& kept) const;

  [[nodiscard]] const std::string& writer() const noexcept { return header_.writer; }
  [[nodiscard]] const crdt::Hlc& stamp() const noexcept { return header_.stamp; }
  [[nodiscard]] Seq first() const noexcept { return header_.first; }
  /// The number after its last.
  [[nodiscard]] Seq end() const noexcept { return first() + width_; }
  [[nodiscard]] const std::string& record() const noexcept { return record_; }
  /// Those that are not pruned, in order.
  [[nodiscard]] const std::vector<Leaf>& leaves() const noexcept { return leaves_; }
  /// Those of `leaves` whose number is at least `seq`.
  [[nodiscard]] std::span<const Leaf> leaves_from(Seq seq) const noexcept;

 private:
  Batch() = default;

  Header header_;
  std::size_t width_ = 0;
  std::string record_;
  std::size_t tree_offset_ = 0;
  std::vector<Leaf> leaves_;
};

}  // namespace peercore::spaces
