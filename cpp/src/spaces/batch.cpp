#include "peercore/spaces/batch.hpp"

#include <algorithm>
#include <array>

#include "peercore/crypto/ed25519.hpp"
#include "peercore/crypto/sha256.hpp"
#include "peercore/link/varint.hpp"

namespace peercore::spaces {
namespace {

using crypto::Digest;
using link::Reader;

constexpr char kVersion = 1;
constexpr std::size_t kSignatureBytes = sizeof(crypto::Signature);
constexpr Seq kMaxFirst = Seq{1} << 62U;

// The first byte of a node of the tree.
constexpr char kPruned = 0;
constexpr char kBranch = 1;
constexpr char kLeaf = 2;

void append_number(std::string& out, std::uint64_t number) {
  std::array<char, link::kMaxVarint> bytes{};
  out.append(bytes.data(), link::put_varint(bytes.data(), number));
}

void append_tree(std::string& out, std::span<const Leaf> leaves) {
  if (leaves.size() > 1) {
    out += kBranch;
    append_tree(out, leaves.first(leaves.size() / 2));
    append_tree(out, leaves.subspan(leaves.size() / 2));
    return;
  }
  out += kLeaf;
  for (const std::string_view field : {leaves[0].collection, leaves[0].key, leaves[0].value}) {
    append_number(out, field.size());
    out += field;
  }
}

Leaf read_leaf(Reader& tree, Seq seq) {
  return {tree.take(tree.varint()), tree.take(tree.varint()), tree.take(tree.varint()), seq};
}

bool read_tree(Reader& tree, Seq first, std::size_t width, std::vector<Leaf>& leaves) {
  const std::size_t half = width / 2;
  switch (tree.byte()) {
    case kPruned:
      return !tree.take(sizeof(Digest)).empty();
    case kBranch:
      return width > 1 && read_tree(tree, first, half, leaves) && read_tree(tree, first + half, width - half, leaves);
    case kLeaf:
      leaves.push_back(read_leaf(tree, first));
      return width == 1;
    default:
      return false;
  }
}

// The bytes of the next node, without its children. From here on, trees are known to be well formed.
std::string_view take_node(Reader& tree) {
  const std::string_view start = tree.rest();
  if (const std::uint8_t tag = tree.byte(); tag == kLeaf) {
    read_leaf(tree, 0);
  } else if (tag == kPruned) {
    static_cast<void>(tree.take(sizeof(Digest)));
  }
  return start.substr(0, start.size() - tree.rest().size());
}

Digest hash_tree(Reader& tree) {
  const std::string_view node = take_node(tree);
  if (node[0] == kLeaf) {
    return crypto::sha256(node);
  }
  if (node[0] == kPruned) {
    Digest digest{};
    std::copy_n(crypto::data_of(node) + 1, digest.size(), digest.begin());
    return digest;
  }
  std::array<std::uint8_t, 1 + 2 * sizeof(Digest)> branch{kBranch};
  std::ranges::copy(hash_tree(tree), &branch[1]);
  std::ranges::copy(hash_tree(tree), &branch[1 + sizeof(Digest)]);
  return crypto::sha256(crypto::view_of(branch));
}

// Bit 0 of `kept` stands for the first leaf of this subtree.
void append_pruned(std::string& out, Reader& tree, std::size_t width, const LeafSet& kept) {
  if ((kept << (kMaxLeaves - width)).none()) {
    out += kPruned;
    out += crypto::view_of(hash_tree(tree));
    return;
  }
  const std::string_view node = take_node(tree);
  out += node;
  if (node[0] == kBranch) {
    append_pruned(out, tree, width / 2, kept);
    append_pruned(out, tree, width - width / 2, kept >> (width / 2));
  }
}

std::string signed_text(std::string_view space, std::string_view writer, std::string_view head, Reader tree) {
  std::string text = "peercore space state";
  text += '\0';
  return text.append(space).append(writer).append(head).append(crypto::view_of(hash_tree(tree)));
}

}  // namespace

std::string encode_removal(const Dots& dots) {
  std::string value;
  for (const auto& [writer, seqs] : dots) {
    value += writer;
    append_number(value, seqs.size());
    for (const Seq seq : seqs) {
      append_number(value, seq);
    }
  }
  return value;
}

std::optional<Dots> decode_removal(std::string_view value) {
  Dots dots;
  for (Reader reader(value); !reader.empty();) {
    std::vector<Seq>& seqs = dots[reader.take(kWriterBytes)];
    for (std::uint64_t left = reader.varint(); left > 0 && !reader.failed(); --left) {
      seqs.push_back(reader.varint());
    }
    if (reader.failed() || seqs.empty()) {
      return std::nullopt;
    }
  }
  return dots;
}

BatchPtr Batch::parse(std::string_view writer, std::string_view record) {
  if (writer.size() != kWriterBytes || !record.starts_with(kVersion)) {
    return nullptr;
  }
  const BatchPtr batch(new Batch);
  batch->record_ = record;
  Reader reader(std::string_view(batch->record_).substr(1));
  const Seq first = reader.varint();
  const std::uint64_t width = reader.varint();
  const crdt::Hlc stamp{static_cast<std::int64_t>(reader.varint()), static_cast<std::int64_t>(reader.varint())};
  if (reader.take(kSignatureBytes).empty() || first > kMaxFirst || width == 0 || width > kMaxLeaves) {
    return nullptr;
  }
  batch->header_ = {std::string(writer), first, stamp};
  batch->width_ = width;
  batch->tree_offset_ = record.size() - reader.rest().size();
  const bool is_well_formed = read_tree(reader, first, width, batch->leaves_) && reader.empty() && !reader.failed();
  // The limit is not on the record, which grows when a short leaf is pruned.
  std::size_t bytes = 0;
  for (const Leaf& leaf : batch->leaves_) {
    bytes += leaf.bytes();
  }
  return is_well_formed && bytes <= kMaxBatchBytes ? batch : nullptr;
}

BatchPtr Batch::sign(std::string_view space, const Header& header, std::span<const Leaf> leaves, const Signer& signer) {
  if (leaves.empty()) {
    return nullptr;
  }
  std::string head(1, kVersion);
  append_number(head, header.first);
  append_number(head, leaves.size());
  append_number(head, static_cast<std::uint64_t>(header.stamp.ms));
  append_number(head, static_cast<std::uint64_t>(header.stamp.counter));
  std::string tree;
  append_tree(tree, leaves);
  return parse(header.writer, head + signer(signed_text(space, header.writer, head, Reader(tree))) + tree);
}

bool Batch::verify(std::string_view space) const {
  Reader reader(record_);
  const std::string_view head = reader.take(tree_offset_ - kSignatureBytes);
  const std::string_view signature = reader.take(kSignatureBytes);
  const std::string_view public_key = std::string_view(writer()).substr(kStartBytes);
  return crypto::verify({public_key, signed_text(space, writer(), head, reader), signature});
}

BatchPtr Batch::pruned(const LeafSet& kept) const {
  Reader reader(record_);
  std::string record(reader.take(tree_offset_));
  append_pruned(record, reader, width_, kept);
  return parse(writer(), record);
}

std::span<const Leaf> Batch::leaves_from(Seq seq) const noexcept {
  return {std::ranges::lower_bound(leaves_, seq, {}, &Leaf::seq), leaves_.end()};
}

}  // namespace peercore::spaces
