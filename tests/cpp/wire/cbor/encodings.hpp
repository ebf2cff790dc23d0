#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/wire/cbor/reader.hpp"
#include "peercore/wire/websocket/utf8.hpp"

namespace peercore::wire::cbor {

/// Makes of each item its deterministic encoding: what the reader read, without Python, and what the bytes would be if
/// this side had written them.
class Encodings {
 public:
  struct Made {
    std::string bytes;
    std::vector<std::pair<std::string, std::string>> items;  ///< of a container, each a key and its value
    Major major = Major::positive;
    bool is_set = false;
  };
  using Value = Made*;

  /// Handles that nobody has given back: none after a failure, one after a success.
  [[nodiscard]] std::size_t open() const noexcept { return open_; }
  /// The most items that were asked for at once, one container inside the other.
  [[nodiscard]] std::size_t announced() const noexcept { return announced_; }
  [[nodiscard]] std::string take(Value value) {
    std::string bytes = std::move(value->bytes);
    drop(value);
    return bytes;
  }

  [[nodiscard]] Flaw flaw() const noexcept { return flaw_; }
  void drop(Value value) noexcept {
    --open_;
    delete value;
  }

  Value null() { return head(Major::simple, kNull); }
  Value boolean(bool value) { return head(Major::simple, value ? kTrue : kFalse); }
  Value positive(std::uint64_t number) { return head(Major::positive, number); }
  Value negative(std::uint64_t number) { return head(Major::negative, number); }
  Value real(double number) {
    char bytes[kMaxHeadBytes];
    return make({bytes, put_real(bytes, number)});
  }
  Value big(std::string_view digits, bool negative) {
    digits.remove_prefix(std::min(digits.find_first_not_of('\0'), digits.size()));
    if (digits.size() <= sizeof(std::uint64_t)) {
      std::uint64_t number = 0;
      for (const char digit : digits) {
        number = number << 8U | static_cast<std::uint8_t>(digit);
      }
      return head(negative ? Major::negative : Major::positive, number);
    }
    return make(head_of(Major::tag, negative ? kNegativeBig : kPositiveBig) + string_of(Major::bytes, digits));
  }
  Value text(std::string_view text) {
    websocket::Utf8Check check;
    if (!check.feed(text) || !check.complete()) {
      flaw_ = Flaw::not_utf8;
      return nullptr;
    }
    return make(string_of(Major::text, text));
  }
  Value key(std::string_view name) { return text(name); }
  Value bytes(std::string_view bytes) { return make(string_of(Major::bytes, bytes)); }
  Value time(const ZonedTime& time) {
    std::string text;
    append_iso(time, text);
    return make(head_of(Major::tag, kTimeText) + string_of(Major::text, text));
  }
  static bool knows_tag(std::uint64_t tag) noexcept { return tag == 4; }
  Value tagged(std::uint64_t tag, Value content) { return make(head_of(Major::tag, tag) + take(content)); }

  Value list(std::uint64_t count, bool /*hashable*/) { return container(Major::array, count); }
  Value map(std::uint64_t count) { return container(Major::map, 2 * count); }
  Value set(bool /*hashable*/) {
    Value made = container(Major::array, 0);
    made->is_set = true;
    return made;
  }
  void set_item(Value list, std::uint64_t index, Value value) {
    if (index == list->items.size()) {
      list->items.emplace_back(take(value), std::string());
    }
  }
  bool put(Value map, Value key, Value value) {
    map->items.emplace_back(take(key), take(value));
    return true;
  }
  bool add(Value set, Value value) {
    set->items.emplace_back(take(value), std::string());
    return true;
  }
  Value finish_list(Value list) {
    list->bytes = head_of(list->major, list->items.size());
    for (const auto& [key, value] : list->items) {
      list->bytes += key + value;
    }
    list->items.clear();
    return list;
  }
  Value finish(Value container, std::uint64_t /*count*/) {
    auto& items = container->items;
    std::sort(items.begin(), items.end());
    const auto same = [](const auto& a, const auto& b) { return a.first == b.first; };
    if (std::adjacent_find(items.begin(), items.end(), same) != items.end()) {
      flaw_ = Flaw::key_twice;
      drop(container);
      return nullptr;
    }
    finish_list(container);
    if (container->is_set) {
      container->bytes.insert(0, head_of(Major::tag, kSet));
    }
    return container;
  }

 private:
  static std::string head_of(Major major, std::uint64_t number) {
    char bytes[kMaxHeadBytes];
    return {bytes, put_head(bytes, major, number)};
  }
  static std::string string_of(Major major, std::string_view bytes) {
    return head_of(major, bytes.size()).append(bytes);
  }
  Value make(std::string bytes) {
    ++open_;
    return new Made{std::move(bytes), {}, Major::positive, false};
  }
  Value head(Major major, std::uint64_t number) { return make(head_of(major, number)); }
  Value container(Major major, std::uint64_t items) {
    announced_ += items;
    Value made = make({});
    made->major = major;
    return made;
  }

  std::size_t open_ = 0;
  std::size_t announced_ = 0;
  Flaw flaw_ = Flaw::none;
};

}  // namespace peercore::wire::cbor
