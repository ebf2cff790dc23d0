#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "peercore/registry/recent_texts.hpp"
#include "peercore/registry/registry.hpp"

namespace peercore::registry {

/// The registry's gossip protocol: it chooses the peers of each round, and responds to their digests. The messages are
/// v1.2's, but our `gossip_digest` has the extra key `stamps`, which v1.2 ignores:
///
///   sketch              text of a Sketch of the sender's state
///   accepts_heartbeats  true, beside a sketch: the response may be a heartbeat list
///   heartbeats          text of a heartbeat list of the sender's state
///   want                fingerprints whose entries the sender asks for
///   all                 true: the sender asks for everything
///
/// A peer that has sent `stamps` gets digests without the list of versions. A round then costs one sketch, and only the
/// entries that differ are exchanged. Other peers get v1.2's digest. The protocol is push-pull: the receiver of a
/// digest also requests the entries that it lacks. When many entries differ, as they do between rounds if every agent
/// has had a heartbeat, the peers exchange heartbeat lists instead. See docs/internals/formats/registry_gossip.md.
///
/// Not thread-safe. Randomness and time are passed in. Effects are returned, in the order in which they are to be sent.
class Gossip {
 public:
  struct Options {
    /// Peers that a round goes to; 0: all of them.
    std::size_t max_gossip_peers = 3;
    /// Overdue peers that a round goes to in addition; see `round`. Owners can be forged, so they need a bound.
    std::size_t max_overdue_peers = 64;
    /// Send and understand `stamps`.
    bool extended_digest = true;
    /// The transport delivers a message without a destination to every node that it can reach.
    bool can_broadcast = false;
    /// Peers that are known from the start, and never count as silent.
    std::vector<std::string> bootstrap;
    /// A peer that has sent nothing for this long is silent: a round seldom goes to it, and if it owns no entry it is
    /// forgotten.
    std::int64_t forget_after_us = 600'000'000;
    /// How many of the most recently seen silent peers are kept anyway. Without them, the halves of a partitioned
    /// cluster would never meet again.
    std::size_t remembered_nodes = 8;
    std::size_t max_known_nodes = 10'000;
    std::string node_id;
    /// See TextHash.
    crypto::HashKey hash_key;
    /// Entries in one message.
    std::size_t batch = 1000;
  };

  /// A digest or a batch of entries to send.
  struct Effect {
    std::string to;  ///< empty: a broadcast, whose recipients the transport chooses
    enum class Kind : std::uint8_t { digest, entries } kind = Kind::digest;
    // digest
    bool versions = false;                 ///< with v1.2's list of id and version
    std::vector<Registry::Slot> unlisted;  ///< left out of that list, so that the peer sends its copies
    std::optional<std::string> sketch;
    bool accepts_heartbeats = false;
    std::optional<std::string> heartbeats;
    std::vector<std::uint64_t> want;
    bool all = false;
    bool reply = false;   ///< responds to a digest, and gets another one only if needed
    bool stamps = false;  ///< the digest has the key `stamps`
    // entries
    std::vector<Registry::Slot> slots;
  };

  /// A received `gossip_digest`.
  struct Digest {
    struct Version {
      KeyView id;
      std::int64_t version;
    };
    std::vector<Version> versions;
    bool reply = false;
    bool stamps = false;
    std::optional<std::string_view> sketch;
    bool accepts_heartbeats = false;
    std::optional<std::string_view> heartbeats;
    std::vector<std::uint64_t> want;
    bool all = false;
  };

  /// Decides which stored entries take a heartbeat from a list. The others take it only from a whole entry, which the
  /// application can check. Its methods must not change the registry.
  class HeartbeatFilter {
   public:
    virtual ~HeartbeatFilter() = default;
    [[nodiscard]] virtual bool allows(const crdt::Entry& stored) const = 0;
    /// Called for each entry that a heartbeat has changed.
    virtual void note_renewed(const crdt::Entry& stored) = 0;
  };

  explicit Gossip(Options options);

  void set_max_gossip_peers(std::size_t count) noexcept { options_.max_gossip_peers = count; }

  using Random = std::function<std::uint64_t()>;

  /// Returns the digests of one gossip round. `random` gives uniform 64-bit numbers.
  ///
  /// When most of a cluster stops at once, random draws do not find the survivors before their entries expire. A round
  /// therefore also goes to overdue peers: those that own an entry which is about to expire, and from which neither a
  /// message nor a heartbeat has arrived lately.
  [[nodiscard]] std::vector<Effect> round(Registry& registry, std::int64_t now_us, const Random& random);
  /// Returns a digest for one peer that always has v1.2's list, in case the peer no longer understands `stamps`.
  ///
  /// With `can_broadcast`, the same digest is also broadcast. Rounds go only to known peers, which may be unreachable
  /// or all on this side of a healed partition. Only the transport knows which other nodes it can reach.
  [[nodiscard]] std::vector<Effect> anti_entropy(Registry& registry, std::int64_t now_us, const Random& random);

  /// The responses to a digest. Every exchange ends: a digest gets at most one digest back, a `reply` gets one only if
  /// it has a sketch, a list gets only a `reply`, and entries get no response. Without a `filter`, all entries take
  /// heartbeats from a list.
  [[nodiscard]] std::vector<Effect> on_digest(Registry& registry, std::string_view from, const Digest& digest,
                                              std::int64_t now_us, HeartbeatFilter* filter = nullptr);

  /// Records that a message arrived from `node`. This node's id and the empty id are ignored.
  void note_node(std::string_view node, std::int64_t now_us);
  /// Records that a received entry names `node` as its owner. Owners can be forged, so they fill at most half of
  /// `max_known_nodes`, and count as silent until they send a message themselves.
  void note_owner(std::string_view node);
  void forget_node(std::string_view node);
  void forget_silent(const Registry& registry, std::int64_t now_us);
  [[nodiscard]] const std::set<std::string, std::less<>>& known_nodes() const noexcept { return known_; }
  [[nodiscard]] std::uint64_t rounds() const noexcept { return rounds_; }

 private:
  struct Peer {
    bool understands_stamps = false;
    std::int64_t last_seen_us = 0;  ///< when it last sent something; 0: it has not
    std::optional<std::int64_t> sketch_sent_us;
  };
  using Slots = std::vector<Registry::Slot>;
  using Effects = std::vector<Effect>;

  [[nodiscard]] Peer* find_or_add(std::string_view node, std::size_t limit);
  [[nodiscard]] bool is_silent(const std::string& node, const Peer& peer, std::int64_t now_us) const;
  [[nodiscard]] std::vector<const std::string*> choose_peers(const Registry& registry, std::size_t number,
                                                             std::int64_t now_us, const Random& random) const;
  [[nodiscard]] std::vector<const std::string*> overdue_peers(const Registry& registry, std::int64_t now_us) const;
  void add_overdue_peers(const Registry& registry, std::int64_t now_us, const Random& random,
                         std::vector<const std::string*>& chosen);
  [[nodiscard]] Effect digest_to(const Registry& registry, std::string_view node, bool versions,
                                 const std::optional<std::string>& sketch) const;
  [[nodiscard]] std::optional<std::string> smallest_sketch(Registry& registry, std::int64_t now_us) const;
  void note_sketch_sent(std::string_view node, std::int64_t now_us);
  [[nodiscard]] Effect heartbeats_to(Registry& registry, std::string_view node, const HeartbeatFilter* filter,
                                     std::int64_t now_us) const;
  void on_sketch(Registry& registry, std::string_view from, const Sketch& theirs, bool accepts_heartbeats,
                 const HeartbeatFilter* filter, std::int64_t now_us, Effects& out);
  void on_overflow(Registry& registry, std::string_view from, std::int64_t now_us, Effects& out) const;
  void on_heartbeats(Registry& registry, std::string_view from, const Digest& digest, HeartbeatFilter* filter,
                     std::int64_t now_us, Effects& out) const;
  void on_want(Registry& registry, std::string_view from, const Digest& digest, std::int64_t now_us,
               Effects& out) const;
  void on_versions(Registry& registry, std::string_view from, const Digest& digest, std::int64_t now_us,
                   Effects& out) const;
  void send_entries(std::string_view to, const Slots& slots, Effects& out) const;

  Options options_;
  std::set<std::string, std::less<>> known_;
  using Peers = std::unordered_map<std::string, Peer, TextHash, std::equal_to<>>;
  Peers peers_;  ///< has the same keys as `known_`
  RecentTexts<Peers::value_type> recent_;
  std::uint64_t rounds_ = 0;
  std::int64_t last_overdue_scan_us_ = 0;
};

}  // namespace peercore::registry
