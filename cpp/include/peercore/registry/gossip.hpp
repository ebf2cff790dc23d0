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

/// Decides whom to send what, and responds to what arrives. Messages are v1.2's; a `gossip_digest` of ours
/// has the key `stamps` besides, which v1.2 ignores:
///
///   sketch   text of a Sketch of the sender's state
///   want     fingerprints whose entries the sender asks for
///   all      true: the sender asks for everything (their difference does not fit the largest sketch)
///
/// A peer that has sent `stamps` gets digests without the list of versions: then a round costs what one sketch does,
/// and an exchange what differs. Every other peer gets v1.2's digest. Push-pull: the receiver of a digest
/// also asks for what it lacks. See docs/internals/formats/registry_gossip.md.
///
/// Not thread-safe. Randomness and time are passed in. Effects are returned, in the order in which they are to be sent.
class Gossip {
 public:
  struct Options {
    /// Peers that a round goes to; 0: all of them.
    std::size_t max_gossip_peers = 3;
    /// Send and understand `stamps`.
    bool extended_digest = true;
    /// Known from the start, and not forgotten for being silent.
    std::vector<std::string> bootstrap;
    /// A peer that has sent nothing for this long is silent: a round seldom goes to it, and if it owns no entry it is
    /// forgotten.
    std::int64_t forget_after_us = 600'000'000;
    /// Silent ones that are not forgotten, those that have sent something last: the halves of a cluster that was cut in
    /// two would else never meet again.
    std::size_t remembered_nodes = 8;
    std::size_t max_known_nodes = 10'000;
    std::string node_id;
    /// See TextHash.
    crypto::HashKey hash_key;
    /// Entries in one message.
    std::size_t batch = 1000;
  };

  /// A message to send. One of the two kinds.
  struct Effect {
    std::string to;  ///< empty: no node is known, so the callback decides
    enum class Kind : std::uint8_t { digest, entries } kind = Kind::digest;
    // digest
    bool versions = false;                 ///< with v1.2's list of id and version
    std::vector<Registry::Slot> unlisted;  ///< left out of that list, so that the peer sends its copies
    std::optional<std::string> sketch;
    std::vector<std::uint64_t> want;
    bool all = false;
    bool reply = false;   ///< responds to a digest, and gets another one only if needed
    bool stamps = false;  ///< has the key at all
    // entries
    std::vector<Registry::Slot> slots;
  };

  /// What arrived as a `gossip_digest`.
  struct Digest {
    struct Version {
      KeyView id;
      std::int64_t version;
    };
    std::vector<Version> versions;
    bool reply = false;
    bool stamps = false;
    std::optional<std::string_view> sketch;
    std::vector<std::uint64_t> want;
    bool all = false;
  };

  explicit Gossip(Options options);

  void set_max_gossip_peers(std::size_t count) noexcept { options_.max_gossip_peers = count; }

  using Random = std::function<std::uint64_t()>;

  /// A round: `random` gives uniform 64-bit numbers.
  [[nodiscard]] std::vector<Effect> round(Registry& registry, std::int64_t now_us, const Random& random);
  /// Now and then, with one peer: also v1.2's list, so that nothing depends on what is believed of it.
  [[nodiscard]] std::vector<Effect> anti_entropy(Registry& registry, std::int64_t now_us, const Random& random);

  /// The responses to a digest. Every exchange ends: a digest gets at most one digest back, a `reply` only while the
  /// sketch grows, and entries get no response.
  [[nodiscard]] std::vector<Effect> on_digest(Registry& registry, std::string_view from, const Digest& digest,
                                              std::int64_t now_us);

  /// Something arrived from this node. The own id and the empty one are ignored.
  void note_node(std::string_view node, std::int64_t now_us);
  /// An entry of this node arrived through any node. It can be forged, so these are at most half of the known, and
  /// until they have sent something themselves a round seldom goes to them.
  void note_owner(std::string_view node);
  void forget_node(std::string_view node);
  void forget_silent(const Registry& registry, std::int64_t now_us);
  [[nodiscard]] const std::set<std::string, std::less<>>& known_nodes() const noexcept { return known_; }
  [[nodiscard]] std::uint64_t rounds() const noexcept { return rounds_; }

 private:
  struct Peer {
    bool understands_stamps = false;
    std::int64_t heard_us = 0;  ///< when it last sent something; 0: it has not
  };
  using Slots = std::vector<Registry::Slot>;
  using Effects = std::vector<Effect>;

  [[nodiscard]] Peer* learn(std::string_view node, std::size_t limit);
  [[nodiscard]] bool is_silent(const std::string& node, const Peer& peer, std::int64_t now_us) const;
  [[nodiscard]] std::vector<const std::string*> choose(std::size_t number, std::int64_t now_us,
                                                       const Random& random) const;
  [[nodiscard]] Effect digest_to(std::string_view node, bool versions, const std::optional<std::string>& sketch) const;
  [[nodiscard]] std::optional<std::string> first_sketch(Registry& registry, std::int64_t now_us) const;
  void on_sketch(Registry& registry, std::string_view from, const Sketch& theirs, std::int64_t now_us,
                 Effects& out) const;
  void on_versions(Registry& registry, std::string_view from, const Digest& digest, std::int64_t now_us,
                   Effects& out) const;
  void send(std::string_view to, const Slots& slots, Effects& out) const;

  Options options_;
  std::set<std::string, std::less<>> known_;
  using Peers = std::unordered_map<std::string, Peer, TextHash, std::equal_to<>>;
  Peers peers_;  ///< of those known
  RecentTexts<Peers::value_type> recent_;
  std::uint64_t rounds_ = 0;
};

}  // namespace peercore::registry
