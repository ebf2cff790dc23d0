#include "peercore/crdt/join.hpp"

#include <algorithm>
#include <cstddef>
#include <string>
#include <tuple>

#include "peercore/crdt/vector_clock.hpp"
#include "peercore/crypto/sha256.hpp"

namespace peercore::crdt {
namespace {

constexpr char kEncoding = 1;  // first byte of every encoding: a later one differs in it

// Writes an entry in the one form that all replicas hash (docs/internals/formats/registry_gossip.md).
class Encoder {
 public:
  explicit Encoder(const EntryView& entry) {
    bytes_.reserve(kUsual);
    bytes_.push_back(kEncoding);
    text(entry.entity_id);
    text(entry.entity_name);
    text(entry.endpoint);
    number(entry.capabilities.size(), kShort);
    for (const std::string_view capability : entry.capabilities) {
      text(capability);
    }
    time(entry.registered_at);
    text(entry.node_id);
    bytes_.push_back(static_cast<char>(entry.status));
    number(entry.clock.size(), kShort);
    for (const ClockView::Item item : entry.clock) {
      text(item.node);
      number(static_cast<std::uint64_t>(item.count), kLong);
    }
    number(static_cast<std::uint64_t>(entry.hlc.ms), kLong);
    number(static_cast<std::uint64_t>(entry.hlc.counter), kLong);
  }

  // What heartbeats and signing change.
  void add_rest(const EntryView& entry) {
    time(entry.last_heartbeat);
    number(static_cast<std::uint64_t>(entry.version), kLong);
    optional_text(entry.is_signed, entry.signature);
    optional_text(entry.has_public_key, entry.public_key);
    if (entry.is_signed_v2) {  // without one the bytes are those of nodes that do not know it
      optional_text(true, entry.signature_v2);
    }
  }

  [[nodiscard]] crypto::Digest digest() const { return crypto::sha256(bytes_); }

 private:
  static constexpr std::size_t kUsual = 512;  // bytes; most entries need no second allocation
  static constexpr std::size_t kShort = 4;
  static constexpr std::size_t kLong = 8;

  void number(std::uint64_t value, std::size_t size) {
    char raw[kLong];
    for (std::size_t place = size; place-- > 0; value >>= 8U) {
      raw[place] = static_cast<char>(value & 0xffU);
    }
    bytes_.append(raw, size);
  }

  void text(std::string_view text) {
    number(text.size(), kShort);
    bytes_.append(text);
  }

  void optional_text(bool is_there, std::string_view value) {
    bytes_.push_back(is_there ? 1 : 0);
    text(is_there ? value : std::string_view());
  }

  void time(ZonedTime time) {
    number(static_cast<std::uint64_t>(time.us), kLong);
    number(static_cast<std::uint64_t>(std::int64_t{time.offset_s}), kLong);
  }

  std::string bytes_;
};

// Byte for byte what `content_digest` covers, beside what the caller has compared.
bool same_content(const EntryView& a, const EntryView& b) noexcept {
  return a.registered_at == b.registered_at && a.status == b.status && a.clock == b.clock && a.endpoint == b.endpoint &&
         a.capabilities == b.capabilities && a.entity_name == b.entity_name && a.entity_id == b.entity_id;
}

// Order of the keys: below zero when `a`'s is smaller. Cheapest part first, and no digest unless all else is equal.
int compare_keys(const EntryView& a, const EntryView& b) {
  if (a.hlc != b.hlc) {
    return a.hlc < b.hlc ? -1 : 1;
  }
  const std::int64_t sum_of_a = a.clock.sum();
  const std::int64_t sum_of_b = b.clock.sum();
  if (sum_of_a != sum_of_b) {
    return sum_of_a < sum_of_b ? -1 : 1;
  }
  if (const int order = a.node_id.compare(b.node_id); order != 0) {
    return order;
  }
  if (same_content(a, b)) {
    return 0;
  }
  return content_digest(a) < content_digest(b) ? -1 : 1;
}

auto moment_of(ZonedTime time) noexcept { return std::tuple(time.us, time.offset_s); }

// None is below any, an empty one included.
auto signatures_of(const EntryView& entry) noexcept {
  return std::tuple(entry.is_signed, entry.is_signed ? entry.signature : std::string_view(), entry.has_public_key,
                    entry.has_public_key ? entry.public_key : std::string_view(), entry.is_signed_v2,
                    entry.is_signed_v2 ? entry.signature_v2 : std::string_view());
}

Joined join_of_equal_keys(const EntryView& mine, const EntryView& theirs) noexcept {
  Joined joined{Winner::mine, mine};
  if (moment_of(theirs.last_heartbeat) > moment_of(mine.last_heartbeat)) {
    joined.winner = Winner::both;
    joined.view.last_heartbeat = theirs.last_heartbeat;
  }
  if (theirs.version > mine.version) {
    joined.winner = Winner::both;
    joined.view.version = theirs.version;
  }
  if (signatures_of(theirs) > signatures_of(mine)) {
    joined.winner = Winner::both;
    joined.view.is_signed = theirs.is_signed;
    joined.view.signature = theirs.signature;
    joined.view.has_public_key = theirs.has_public_key;
    joined.view.public_key = theirs.public_key;
    joined.view.is_signed_v2 = theirs.is_signed_v2;
    joined.view.signature_v2 = theirs.signature_v2;
  }
  return joined;
}

}  // namespace

Joined join(const EntryView& mine, const EntryView& theirs) {
  const int order = compare_keys(mine, theirs);
  if (order == 0) {
    return join_of_equal_keys(mine, theirs);
  }
  return order > 0 ? Joined{Winner::mine, mine} : Joined{Winner::theirs, theirs};
}

Winner v1_2_winner(const EntryView& mine, const EntryView& theirs) {
  const Causality causality = compare(mine.clock, theirs.clock);
  if (causality == Causality::after || causality == Causality::before) {
    return causality == Causality::after ? Winner::mine : Winner::theirs;
  }
  if (mine.hlc != theirs.hlc) {
    return mine.hlc > theirs.hlc ? Winner::mine : Winner::theirs;
  }
  return mine.node_id > theirs.node_id ? Winner::mine : Winner::theirs;
}

bool same_but_heartbeat(const EntryView& a, const EntryView& b) {
  return a.version == b.version && signatures_of(a) == signatures_of(b) && compare_keys(a, b) == 0;
}

std::array<std::uint8_t, 32> content_digest(const EntryView& entry) { return Encoder(entry).digest(); }

std::uint64_t fingerprint(const EntryView& entry) {
  Encoder encoder(entry);
  encoder.add_rest(entry);
  const crypto::Digest digest = encoder.digest();
  std::uint64_t value = 0;
  for (std::size_t at = 0; at < sizeof value; ++at) {
    value = value << 8U | digest[at];
  }
  return std::max<std::uint64_t>(value, 1);
}

}  // namespace peercore::crdt
