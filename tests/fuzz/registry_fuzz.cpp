// A registry that gossips, under arbitrary entries, digests and steps of the clock: its indexes and sketches always say
// what a look at every entry says, and answers keep within their bounds.

#include <algorithm>
#include <array>
#include <cstdint>
#include <limits>
#include <map>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/test_keys.hpp"
#include "byte_reader.hpp"
#include "peercore/registry/gossip.hpp"
#include "peercore/registry/heartbeat_list.hpp"

namespace peercore::fuzz {
namespace {

using crdt::EntryView;
using registry::Gossip;
using registry::OrderedSlots;
using registry::Refusal;
using registry::Registry;
using registry::Sketch;
using test::key_of;

constexpr std::int64_t kStart = 1'767'323'045'000'000;
constexpr std::size_t kBatch = 3;
constexpr std::size_t kMostNodes = 6;
constexpr std::array<const char*, 8> kIds{"a", "b", "c", "d", "e", "f", "", "an id that is too long"};
constexpr std::array<const char*, 5> kNodes{"self", "n", "o", "", "p"};
constexpr std::array<const char*, 4> kCapabilities{"code", "review", "", "d\xC3\xB6rte"};

registry::Config config() {
  registry::Config config;
  config.node_id = "self";
  config.limits.max_entries = 7;
  config.limits.max_text_bytes = 12;
  config.limits.max_capabilities = 3;
  config.limits.max_clock_nodes = 3;
  config.limits.max_message_entries = 5;
  return config;
}

Gossip::Options options(ByteReader& input) {
  Gossip::Options options;
  options.node_id = "self";
  options.max_gossip_peers = input.below(4);
  options.extended_digest = input.below(4) != 0;
  options.bootstrap = {"seed"};
  options.max_known_nodes = kMostNodes;
  options.batch = kBatch;
  return options;
}

/// Numbers near what matters, and the ends.
std::int64_t number(ByteReader& input) {
  const std::uint8_t kind = input.byte();
  switch (kind % 8) {
    case 0:
      return std::numeric_limits<std::int64_t>::max();
    case 1:
      return std::numeric_limits<std::int64_t>::min();
    case 2:
      return -1;
    default:
      return kind / 8;
  }
}

std::int64_t seconds_around(ByteReader& input, std::int64_t now_us) {
  const std::int64_t offset = number(input);
  const bool far = offset < 0 || offset > 31;
  return far ? offset : now_us + (offset - 24) * 10'000'000;
}

/// An entry with its own bytes.
struct Arrival {
  Arrival(ByteReader& input, std::int64_t now_us) : id(kIds[input.below(kIds.size())]) {
    const std::uint8_t shape = input.byte();
    for (unsigned i = 0; i < shape % 5U; ++i) {
      crdt::TextList::append(capabilities, kCapabilities[input.below(kCapabilities.size())]);
    }
    view.entity_id = view.entity_name = id;
    view.capabilities = {capabilities, shape % 5U};
    view.node_id = kNodes[input.below(kNodes.size())];
    if (const std::int64_t count = number(input); count > 0) {
      crdt::ClockView::append(clock, view.node_id, count);
      view.clock = {clock, 1};
    }
    view.endpoint = (shape & 0x20U) != 0 ? "x" : "y";
    view.status = (shape & 0xC0U) == 0 ? crdt::Status::tombstone : crdt::Status::active;
    view.is_signed = (shape & 0x10U) != 0;
    view.registered_at = {now_us, input.below(3) * 60};
    view.last_heartbeat = {seconds_around(input, now_us), 0};
    view.version = number(input);
    view.hlc = {seconds_around(input, now_us) / 1000, number(input)};
  }

  std::string id;
  std::string capabilities;
  std::string clock;
  EntryView view;
};

// ---- what always holds

std::vector<Registry::Slot> living(const OrderedSlots& slots) {
  std::vector<Registry::Slot> found;
  std::uint64_t order = 0;
  for (const OrderedSlots::Item& item : slots.items()) {
    require(item.order > order, "slots are in order");
    order = item.order;
    if (item.slot != OrderedSlots::kErased) {
      found.push_back(item.slot);
    }
  }
  require(found.size() == slots.size(), "living slots are counted");
  return found;
}

void check_indexes(const Registry& registry) {
  const std::vector<Registry::Slot> all = living(registry.slots());
  require(all.size() == registry.size(), "each entry has its place");
  std::map<std::string, std::vector<Registry::Slot>> by_capability;
  for (const char* capability : kCapabilities) {
    by_capability[capability];
  }
  for (const Registry::Slot slot : all) {
    const EntryView view = registry.entry(slot).view();
    require(registry.occupied(slot) && registry.find(key_of(view.entity_id)) == slot, "each entry is found by its id");
    if (view.status == crdt::Status::active) {
      for (const std::string_view capability : view.capabilities) {
        std::vector<Registry::Slot>& slots = by_capability[std::string(capability)];
        if (slots.empty() || slots.back() != slot) {
          slots.push_back(slot);
        }
      }
    }
  }
  for (const auto& [capability, expected] : by_capability) {
    const OrderedSlots* slots = registry.with_capability(capability);
    require((slots == nullptr ? std::vector<Registry::Slot>() : living(*slots)) == expected,
            "capabilities are indexed");
  }
}

void check_sketches(Registry& registry, std::int64_t now_us) {
  for (std::size_t level = 0; level < 2; ++level) {
    Sketch expected(level);
    for (const Registry::Slot slot : living(registry.slots())) {
      require(registry.fingerprint(slot) == crdt::fingerprint(registry.entry(slot).view()), "fingerprints are fresh");
      if (registry.is_shared(slot, now_us)) {
        expected.add(registry.fingerprint(slot));
      }
    }
    require(registry.sketch(level, now_us) == expected, "the sketch is what one from scratch is");
  }
}

void check_effects(const Registry& registry, const std::vector<Gossip::Effect>& effects, std::int64_t now_us) {
  std::size_t digests = 0;
  std::set<Registry::Slot> sent;
  for (const Gossip::Effect& effect : effects) {
    require(effect.slots.size() <= kBatch, "entries go in batches");
    require(effect.kind == Gossip::Effect::Kind::digest || !effect.slots.empty(), "no empty message");
    require(effect.want.size() <= Sketch::kSizes[Sketch::kLevels - 1], "questions are bounded");
    digests += effect.kind == Gossip::Effect::Kind::digest ? 1U : 0U;
    for (const Registry::Slot slot : effect.slots) {
      require(registry.occupied(slot) && registry.is_shared(slot, now_us), "only what is shared is sent");
      require(sent.insert(slot).second, "nothing is sent twice");
    }
  }
  require(digests <= 1, "one question at most");
}

// ---- what happens

class Run {
 public:
  explicit Run(ByteReader& input) : input_(input), registry_(config()), gossip_(options(input)) {}

  void step() {
    switch (input_.below(12)) {
      case 0:
      case 1:
        merge();
        break;
      case 2: {
        const Arrival arrival(input_, now_us_);
        registry_.put(key_of(arrival.id), arrival.view);
        break;
      }
      case 3: {
        const Arrival arrival(input_, now_us_);
        registry_.register_local(key_of(arrival.id), arrival.view, now_us_);
        break;
      }
      case 4:
        registry_.unregister_local(id(), now_us_);
        break;
      case 5:
        registry_.heartbeat(id(), now_us_);
        break;
      case 6:
        now_us_ += (input_.byte() - 64) * std::int64_t{5'000'000};
        break;
      case 7:
        registry_.cleanup_expired(now_us_);
        gossip_.forget_silent(registry_, now_us_);
        break;
      case 8:
        change_one();
        break;
      case 9:
        check_sketches(registry_, now_us_);
        break;
      default:
        gossip();
    }
    check_indexes(registry_);
    require(gossip_.known_nodes().size() <= kMostNodes, "nodes are bounded");
  }

  void finish() { check_sketches(registry_, now_us_); }

 private:
  KeyView id() { return key_of(kIds[input_.below(kIds.size())]); }

  void merge() {
    const Arrival arrival(input_, now_us_);
    const auto hlc = registry_.clock().last();
    const auto merged = registry_.merge(key_of(arrival.id), arrival.view, now_us_);
    require((merged.change == Registry::Change::refused) == (merged.refusal != Refusal::none),
            "refusals have a reason");
    require(merged.refusal == Refusal::none || registry_.clock().last() == hlc, "what is refused moves no clock");
    require(registry_.size() <= config().limits.max_entries + kIds.size(), "entries are bounded");
    gossip_.note_owner(arrival.view.node_id);
  }

  void change_one() {
    const Registry::Slot slot = registry_.find(id());
    if (slot == Registry::kNone) {
      return;
    }
    Arrival arrival(input_, now_us_);
    const std::string own(registry_.entry(slot).view().entity_id);
    arrival.view.entity_id = own;
    switch (input_.below(4)) {
      case 0:
        registry_.replace(slot, arrival.view);
        break;
      case 1:
        registry_.set_last_heartbeat(slot, arrival.view.last_heartbeat);
        break;
      case 2:
        registry_.set_version(slot, arrival.view.version);
        break;
      default:
        registry_.erase(slot);
    }
  }

  // Other heartbeats for the stored entries, perhaps with a damaged character or cut short.
  std::string heartbeat_list() {
    std::vector<registry::ListedHeartbeat> list;
    for (const Registry::Slot slot : living(registry_.slots())) {
      EntryView rest = registry_.entry(slot).view();
      rest.last_heartbeat = {};
      rest.version = 0;
      require(registry_.static_fingerprint(slot) == crdt::fingerprint(rest), "the cached fingerprint is current");
      const Arrival other(input_, now_us_);
      list.push_back({crdt::fingerprint(rest), other.view.last_heartbeat, other.view.version, input_.below(2) == 0});
    }
    std::string text = registry::encode_heartbeats(list);
    if (!text.empty() && input_.below(4) == 0) {
      text[input_.byte() % text.size()] = static_cast<char>(input_.byte());
      text.resize(text.size() - input_.below(5));
    }
    return text;
  }

  void gossip() {
    if (input_.below(8) == 0) {
      const auto effects = gossip_.round(registry_, now_us_, [this] { return std::uint64_t{input_.byte()}; });
      require(!effects.empty(), "a round says something");
      return;
    }
    Gossip::Digest digest;
    const std::uint8_t shape = input_.byte();
    digest.stamps = (shape & 1U) != 0;
    digest.reply = (shape & 2U) != 0;
    digest.all = (shape & 12U) == 12U;
    std::string sketch;
    if ((shape & 16U) != 0) {
      Sketch theirs(shape / 64U % Sketch::kLevels);
      for (unsigned i = 0; i < (shape & 0x20U) * 8; ++i) {
        theirs.add(i + 1);
      }
      sketch = theirs.encode().substr(input_.below(8) == 0 ? 1 : 0);
      digest.sketch = sketch;
    }
    digest.accepts_heartbeats = input_.below(2) == 0;
    std::string heartbeats;
    if (input_.below(3) == 0) {
      heartbeats = heartbeat_list();
      digest.heartbeats = heartbeats;
    }
    for (unsigned i = 0; i < input_.below(16); ++i) {
      digest.versions.push_back({id(), number(input_)});
    }
    for (const Registry::Slot slot : living(registry_.slots())) {
      if (!digest.heartbeats && input_.below(3) == 0) {
        digest.want.push_back(registry_.fingerprint(slot));
      }
    }
    const auto effects = gossip_.on_digest(registry_, kNodes[input_.below(kNodes.size())], digest, now_us_);
    check_effects(registry_, effects, now_us_);
  }

  ByteReader& input_;
  Registry registry_;
  Gossip gossip_;
  std::int64_t now_us_ = kStart;
};

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  return peercore::fuzz::play<peercore::fuzz::Run>(data, size);
}
