#include <algorithm>
#include <cstdint>
#include <cstdlib>
#include <map>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/crdt/join.hpp"
#include "peercore/crdt/vector_clock.hpp"
#include "registry/small_registry.hpp"

namespace peercore::registry {
namespace {

using namespace testing;

/// What the registry is to do, without any index: a list in the order of insertion that every question goes through.
class Model {
 public:
  explicit Model(Config config) : config_(std::move(config)) {}

  struct Item {
    std::string id;
    Values values;
    bool made_here = false;
    bool defended = false;
    bool taken_back = false;
  };

  [[nodiscard]] const std::vector<Item>& items() const { return items_; }
  [[nodiscard]] const Hlc& hlc() const { return clock_.last(); }
  [[nodiscard]] const Counts& counts() const { return counts_; }
  [[nodiscard]] std::int64_t version() const { return version_; }

  [[nodiscard]] bool expired(const Values& values, std::int64_t now) const {
    return values.status == Status::active && now - values.last_heartbeat.us > config_.expire_after_us;
  }
  [[nodiscard]] bool over(const Values& values, std::int64_t now) const {
    const std::int64_t stamp = values.hlc.ms * 1000;
    const std::int64_t removed = std::clamp(values.last_heartbeat.us, stamp, stamp + backdating());
    return values.status == Status::tombstone && now - removed > config_.tombstone_ttl_us;
  }
  [[nodiscard]] std::int64_t backdating() const {
    return std::min(config_.expire_after_us, config_.tombstone_ttl_us / 4);
  }

  [[nodiscard]] Item* item(const std::string& id) {
    const auto found = std::find_if(items_.begin(), items_.end(), [&](const Item& each) { return each.id == id; });
    return found != items_.end() ? &*found : nullptr;
  }
  [[nodiscard]] Values* find(const std::string& id) {
    Item* known = item(id);
    return known != nullptr ? &known->values : nullptr;
  }

  void put(const std::string& id, const Values& values, bool made_here = false) {
    if (Item* known = item(id); known != nullptr) {
      known->values = values;
      known->made_here = made_here;
    } else {
      items_.push_back({id, values, made_here});
    }
  }

  void erase(const std::string& id) {
    items_.erase(std::find_if(items_.begin(), items_.end(), [&](const Item& item) { return item.id == id; }));
  }

  [[nodiscard]] static bool is_ahead(const Hlc& stamp, std::int64_t now) { return stamp.ms > (now + kMinute) / 1000; }
  [[nodiscard]] static bool is_ahead(const Values& values, std::int64_t now) {
    return is_ahead(values.hlc, now) || values.last_heartbeat.us > now + kMinute;
  }

  [[nodiscard]] bool refuses(const Values& values, std::int64_t now) {
    return is_ahead(values, now) || (find(values.entity_id) == nullptr && items_.size() >= config_.limits.max_entries);
  }

  void merge(const Values& values, std::int64_t now) {
    if (refuses(values, now)) {
      return;
    }
    if (values.hlc > clock_.last()) {
      clock_.set(values.hlc);
    }
    for (const auto& [node, count] : values.clock) {
      if (node != config_.node_id || values.node_id == node) {
        counts_[node] = std::max(counts_[node], count);
      }
    }
    if (values.node_id == config_.node_id) {
      version_ = std::max(version_, values.version);
    }
    Item* known = item(values.entity_id);
    if (known == nullptr) {
      put(values.entity_id, values);
      return;
    }
    const crdt::Entry mine = known->values.entry();
    const crdt::Entry theirs = values.entry();
    const bool outdated = !known->made_here && is_ahead(known->values, now);
    const crdt::Joined joined =
        outdated ? crdt::Joined{crdt::Winner::theirs, theirs.view()} : crdt::join(mine.view(), theirs.view());
    const bool displaced = joined.winner == crdt::Winner::theirs;
    if (displaced && is_earlier_life(*known, values)) {
      Values state = known->values;
      stamp(state, now, !state.signature.has_value());
      known->values = state;
      known->defended = true;
      known->taken_back = false;
      return;
    }
    if (known->made_here && known->values.node_id == config_.node_id &&
        (displaced ? removes_replaced(known->values, values, now)
                   : joined.winner == crdt::Winner::mine && values.node_id == config_.node_id &&
                         crdt::compare(mine.view().clock, theirs.view().clock) == crdt::Causality::before)) {
      Values state = known->values;
      stamp(state, now, !state.signature.has_value());
      known->values = state;
      return;
    }
    known->values = values_of(joined.view);
    known->made_here = known->made_here && !displaced;
  }

  [[nodiscard]] bool removes_replaced(Values mine, Values theirs, std::int64_t now) const {
    return theirs.node_id != config_.node_id && theirs.status == Status::tombstone && mine.status == Status::active &&
           !expired(mine, now) &&
           (theirs.registered_at.us < mine.registered_at.us ||
            theirs.clock[config_.node_id] < mine.clock[config_.node_id]);
  }

  [[nodiscard]] bool is_earlier_life(const Item& known, const Values& values) const {
    const std::int64_t later_us = values.registered_at.us - known.values.registered_at.us;
    return known.made_here && known.values.node_id == config_.node_id && values.node_id == config_.node_id &&
           (known.taken_back || later_us < 0 || (later_us <= kMinute && !known.defended));
  }

  // After a step back by more than others accept.
  void follow_clock_back(std::int64_t now) {
    if (!is_ahead(clock_.last(), now)) {
      return;
    }
    clock_.set({});
    for (Item& each : items_) {
      if (each.made_here && is_ahead(each.values.hlc, now)) {
        each.taken_back = true;
        each.values.hlc = clock_.tick(now / 1000);
        each.values.last_heartbeat.us = std::min(each.values.last_heartbeat.us, now);
      }
    }
  }

  void register_local(Values values, std::int64_t now) {
    follow_clock_back(now);
    values.registered_at = values.last_heartbeat = {now, 0};
    values.node_id = config_.node_id;
    values.status = Status::active;
    stamp(values, now, true);
    put(values.entity_id, values, true);
  }

  bool unregister_local(const std::string& id, std::int64_t now) {
    Values* known = find(id);
    if (known == nullptr || known->node_id != config_.node_id || known->status == Status::tombstone) {
      return false;
    }
    follow_clock_back(now);
    Values values = *known;
    values.status = Status::tombstone;
    values.last_heartbeat = {now, 0};
    stamp(values, now, !values.signature.has_value());
    values.hlc = std::max(Hlc{known->hlc.ms, known->hlc.counter + 1}, Hlc{(now - backdating()) / 1000, 0});
    put(id, values, true);
    return true;
  }

  bool heartbeat(const std::string& id, std::int64_t now) {
    Values* known = find(id);
    if (known == nullptr || known->node_id != config_.node_id || known->status == Status::tombstone) {
      return false;
    }
    follow_clock_back(now);
    if (known->last_heartbeat.us < now || known->last_heartbeat.us > now + kMinute) {
      known->last_heartbeat = {now, 0};
    }
    known->version += known->signature ? 0 : 1;
    return true;
  }

  Registry::Cleaned cleanup(std::int64_t now) {
    Registry::Cleaned cleaned;
    for (std::size_t at = 0; at < items_.size();) {
      const Values& values = items_[at].values;
      const bool kept = config_.keep_own_expired && values.node_id == config_.node_id;
      cleaned.expired += expired(values, now) && !kept ? 1U : 0U;
      cleaned.tombstones += over(values, now) ? 1U : 0U;
      if ((expired(values, now) && !kept) || over(values, now)) {
        items_.erase(items_.begin() + static_cast<std::ptrdiff_t>(at));
      } else {
        ++at;
      }
    }
    return cleaned;
  }

 private:
  void stamp(Values& values, std::int64_t now, bool with_version) {
    const Values* known = find(values.entity_id);
    if (with_version) {
      const bool own = known != nullptr && known->node_id == config_.node_id;
      version_ = std::max(version_, own ? known->version : 0) + 1;
      values.version = version_;
    }
    values.hlc = clock_.tick(now / 1000);
    values.clock = known != nullptr ? known->clock : Counts{};
    if (known != nullptr && known->hlc >= values.hlc) {
      values.hlc = {known->hlc.ms, known->hlc.counter + 1};
    }
    values.clock[config_.node_id] = std::max(++counts_[config_.node_id], values.clock[config_.node_id]);
  }

  Config config_;
  std::vector<Item> items_;
  crdt::HybridClock clock_;
  Counts counts_;
  std::int64_t version_ = 0;
};

/// Both of them, and an index of the living kept as the bindings keep theirs.
class ModelledRegistry {
 public:
  ModelledRegistry(const Config& config, std::uint64_t seed)
      : config_(config), registry_(config), model_(config), random_(seed) {}

  void step() {
    now_ += below(20) == 0 ? std::int64_t{below(200)} * kSecond : std::int64_t{below(2'000'000)};
    if (below(50) == 0) {
      now_ -= std::int64_t{below(90)} * kSecond;
    }
    const std::string id = "agent-" + std::to_string(below(12));
    const Registry::Slot slot = registry_.find(key_of(id));
    switch (below(slot == Registry::kNone ? 4 : 12)) {
      case 0:
      case 1:
      case 2:
        return merge(random_values(id));
      case 3:
        return register_local(random_values(id));
      case 4:
        EXPECT_EQ(registry_.heartbeat(key_of(id), now_), model_.heartbeat(id, now_));
        return;
      case 5:
        EXPECT_EQ(registry_.unregister_local(key_of(id), now_), model_.unregister_local(id, now_));
        return;
      case 6:
        return change_state(id, slot);
      case 7:
        return put(random_values(id));
      case 8:
        registry_.erase(slot);
        return model_.erase(id);
      case 9:
        return cleanup();
      default:
        return merge_again(id);
    }
  }

  void compare() {
    std::vector<std::string> ids;
    std::map<std::string, std::vector<std::string>> by_capability;
    Registry::Stats stats;
    for (const Model::Item& item : model_.items()) {
      ids.push_back(item.id);
      compare_entry(item);
      const bool tombstone = item.values.status == Status::tombstone;
      for (const std::string& capability : std::set(item.values.capabilities.begin(), item.values.capabilities.end())) {
        if (!tombstone || config_.show_tombstones) {
          by_capability[capability].push_back(item.id);
        }
      }
      const bool counted = !tombstone || config_.show_tombstones;
      stats.total += counted ? 1U : 0U;
      stats.local += counted && item.values.node_id == config_.node_id ? 1U : 0U;
      stats.expired += model_.expired(item.values, now_) ? 1U : 0U;
      stats.tombstones += tombstone ? 1U : 0U;
    }
    ASSERT_EQ(ids_in(registry_), ids);
    for (const char* capability : {"", "a", "b", "c"}) {
      ASSERT_EQ(ids_with(registry_, capability), by_capability[capability]) << capability;
    }
    const Registry::Stats counted = registry_.stats(now_);
    ASSERT_EQ(std::tie(counted.total, counted.local, counted.expired, counted.tombstones),
              std::tie(stats.total, stats.local, stats.expired, stats.tombstones));
    ASSERT_EQ(registry_.clock().last(), model_.hlc());
    ASSERT_EQ(registry_.local_version(), model_.version());
    ASSERT_EQ(crdt::testing::counts_of(crdt::ClockView(registry_.vector_clock(), 0)), model_.counts());
  }

  void compare_sketch() {
    const std::size_t level = below(Sketch::kLevels);
    ASSERT_EQ(registry_.sketch(level, now_), sketch_from_scratch(registry_, level, now_));
  }

  [[nodiscard]] std::uint32_t below(std::uint64_t bound) { return static_cast<std::uint32_t>(random_() % bound); }

 private:
  void compare_entry(const Model::Item& item) {
    const Registry::Slot slot = registry_.find(key_of(item.id));
    ASSERT_NE(slot, Registry::kNone) << item.id;
    ASSERT_EQ(values_of(registry_.entry(slot).view()), item.values) << item.id;
    ASSERT_EQ(registry_.is_expired(slot, now_), model_.expired(item.values, now_));
    ASSERT_EQ(registry_.is_over(slot, now_), model_.over(item.values, now_));
    ASSERT_EQ(registry_.is_shared(slot, now_), !model_.expired(item.values, now_) && !model_.over(item.values, now_));
    if (below(8) == 0) {
      ASSERT_EQ(registry_.fingerprint(slot), crdt::fingerprint(registry_.entry(slot).view()));
    }
  }

  Values random_values(const std::string& id) {
    Values values;
    values.entity_id = id;
    values.entity_name = std::string(below(3), 'n');
    values.node_id = below(2) == 0 ? config_.node_id : "node-" + std::to_string(below(3));
    values.capabilities.clear();
    for (std::uint32_t n = below(4); n > 0; --n) {
      const char* const names[] = {"", "a", "b", "c"};
      values.capabilities.emplace_back(names[below(4)]);
    }
    values.status = below(5) == 0 ? Status::tombstone : Status::active;
    values.registered_at = {now_ + (std::int64_t{below(5)} - 2) * kSecond, 0};
    values.last_heartbeat = {now_ + (std::int64_t{below(300)} - 230) * kSecond, 0};
    values.hlc = {now_ / 1000 + std::int64_t{below(70'000)} - 5'000, below(2)};
    if (below(10) == 0) {
      values.hlc.ms -= 700'000;
    }
    values.version = below(30);
    values.signature = below(3) == 0 ? std::optional(std::string(below(2), 's')) : std::nullopt;
    values.clock.clear();
    for (std::uint32_t n = below(3); n > 0; --n) {
      values.clock["node-" + std::to_string(below(4))] = 1 + below(5);
    }
    return values;
  }

  void merge(const Values& values) {
    const bool known = model_.find(values.entity_id) != nullptr;
    const bool refused = model_.refuses(values, now_);
    const std::optional<Values> before = known ? std::optional(*model_.find(values.entity_id)) : std::nullopt;
    model_.merge(values, now_);
    const Registry::Merged merged = testing::merge(registry_, values, now_);
    ASSERT_EQ(merged.change == Registry::Change::refused, refused);
    if (!refused) {
      ASSERT_EQ(merged.change == Registry::Change::added, !known);
      ASSERT_EQ(merged.change == Registry::Change::changed, known && *model_.find(values.entity_id) != *before);
    }
  }

  // The same state, or one that differs in what survives of both.
  void merge_again(const std::string& id) {
    Values values = *model_.find(id);
    values.version += std::int64_t{below(3)} - 1;
    values.last_heartbeat.us += (std::int64_t{below(3)} - 1) * kSecond;
    if (values.version >= 0) {
      merge(values);
    }
  }

  void register_local(const Values& values) {
    model_.register_local(values, now_);
    registry_.register_local(key_of(values.entity_id), values.entry().view(), now_);
  }

  void put(const Values& values) {
    model_.put(values.entity_id, values);
    registry_.put(key_of(values.entity_id), values.entry().view());
  }

  void change_state(const std::string& id, Registry::Slot slot) {
    const Values other = random_values(id);
    Values* known = model_.find(id);
    switch (below(3)) {
      case 0:
        known->last_heartbeat = other.last_heartbeat;
        return registry_.set_last_heartbeat(slot, other.last_heartbeat);
      case 1:
        known->version = other.version;
        return registry_.set_version(slot, other.version);
      default:
        *known = other;
        return registry_.replace(slot, other.entry().view());
    }
  }

  void cleanup() {
    const Registry::Cleaned expected = model_.cleanup(now_);
    const Registry::Cleaned cleaned = registry_.cleanup_expired(now_);
    ASSERT_EQ(cleaned.expired, expected.expired);
    ASSERT_EQ(cleaned.tombstones, expected.tombstones);
  }

  Config config_;
  Registry registry_;
  Model model_;
  std::mt19937_64 random_;
  std::int64_t now_ = kNow;
};

class RegistryModel : public ::testing::TestWithParam<int> {};

TEST_P(RegistryModel, AgreesUnderRandomOperations) {
  const int rounds = std::getenv("PEERCORE_SOAK") != nullptr ? 200 : 4;
  Config config = config_of("node-a");
  config.show_tombstones = (GetParam() & 1) != 0;
  config.keep_own_expired = (GetParam() & 2) != 0;
  config.limits.max_entries = 10;
  for (int round = 0; round < rounds; ++round) {
    const std::uint64_t seed = std::random_device{}() * 4ULL + static_cast<std::uint64_t>(GetParam());
    SCOPED_TRACE(::testing::Message() << "seed " << seed);
    ModelledRegistry pair(config, seed);
    for (int step = 0; step < 3000 && !HasFailure(); ++step) {
      pair.step();
      if (pair.below(4) == 0) {
        pair.compare();
      }
      if (pair.below(16) == 0) {
        pair.compare_sketch();
      }
    }
    if (HasFailure()) {
      return;
    }
  }
}

INSTANTIATE_TEST_SUITE_P(Options, RegistryModel, ::testing::Range(0, 4));

}  // namespace
}  // namespace peercore::registry
