#pragma once

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>

#include "peercore/base/iso_time.hpp"
#include "peercore/wire/cbor/flaw.hpp"
#include "peercore/wire/cbor/head.hpp"
#include "peercore/wire/cbor/real.hpp"
#include "peercore/wire/cbor/time.hpp"

namespace peercore::wire::cbor {

/// Reads one data item (RFC 8949) from bytes that a peer sent, in one pass, and has `Values` make the objects.
///
/// Reads all encodings of definite length, not only the deterministic one: heads and numbers may be longer than needed,
/// keys may have any order. Lengths and counts are compared with what is there before anything is made, all counts
/// together too, so no input makes `Values` take more memory than a fixed multiple of its size.
///
/// `Values::Value` is a handle, false when nothing could be made (`Values::flaw()` then says why). The receiver of a
/// handle owns it; `drop` gives it back. `set_item`, `put` and `add` take over what they are given, also when they
/// fail. `finish_list` and `finish` take a filled container and give it back; `finish` gives nothing, and the container
/// is gone, when it holds fewer than were put in. What is made with `hashable` must be able to be a key. `tagged`
/// takes over the content of a tag that is not built in, if `knows_tag` says so. One use, one thread; the bytes stay
/// where they are.
template <class Values>
class Reader {
 public:
  using Value = typename Values::Value;

  Reader(std::string_view bytes, Values& values, const Limits& limits = {}) noexcept
      : start_(bytes.data()),
        at_(bytes.data()),
        end_(bytes.data() + bytes.size()),
        limits_(limits),
        items_left_(std::min(bytes.size(), limits.items)),
        values_(values) {}

  /// The value of all the bytes; false when there is none, and `finding()` says why.
  [[nodiscard]] Value document() {
    Value value = item(false);
    if (value && at_ != end_) {
      values_.drop(value);
      return fail(Flaw::trailing, at_);
    }
    return value;
  }

  [[nodiscard]] const Finding& finding() const noexcept { return finding_; }

 private:
  [[nodiscard]] std::size_t left() const noexcept { return static_cast<std::size_t>(end_ - at_); }

  [[gnu::cold]] Value fail(Flaw flaw, const char* where, std::uint64_t number = 0) noexcept {
    finding_ = {flaw, static_cast<std::size_t>(where - start_), number};
    return Value{};
  }
  Value made(Value value, const char* head) noexcept { return value ? value : fail(values_.flaw(), head); }

  // The number of the head whose first byte was taken; for a number in the low bits, those.
  [[gnu::always_inline]] bool number_of(std::uint8_t first, std::uint64_t& number) noexcept {
    number = first & kIndefinite;
    return number < kOneByteFollows || long_number(number);
  }
  bool long_number(std::uint64_t& number) noexcept {
    const char* const head = at_ - 1;
    if (number > kEightBytesFollow) {
      fail(number == kIndefinite ? Flaw::indefinite : Flaw::reserved, head);
      return false;
    }
    const std::size_t size = std::size_t{1} << (number - kOneByteFollows);
    if (left() < size) {
      fail(Flaw::truncated, head);
      return false;
    }
    switch (size) {
      case 1:
        number = get_number<1>(at_);
        break;
      case 2:
        number = get_number<2>(at_);
        break;
      case 4:
        number = get_number<4>(at_);
        break;
      default:
        number = get_number<8>(at_);
    }
    at_ += size;
    return true;
  }

  Value item(bool hashable) {
    const char* const head = at_;
    if (at_ == end_) {
      return fail(Flaw::truncated, head);
    }
    const auto first = static_cast<std::uint8_t>(*at_++);
    std::uint64_t number = 0;
    if (!number_of(first, number)) [[unlikely]] {
      return Value{};
    }
    switch (static_cast<Major>(first >> 5U)) {
      case Major::positive:
        return made(values_.positive(number), head);
      case Major::negative:
        return made(values_.negative(number), head);
      case Major::text:
        return number <= left() ? made(values_.text(take(number)), head) : fail(Flaw::truncated, head);
      case Major::bytes:
        return number <= left() ? made(values_.bytes(take(number)), head) : fail(Flaw::truncated, head);
      case Major::simple:
        return simple(first & kIndefinite, number, head);
      default:
        return nested(static_cast<Major>(first >> 5U), number, head, hashable);
    }
  }

  std::string_view take(std::uint64_t size) noexcept {
    const char* const from = at_;
    at_ += size;
    return {from, static_cast<std::size_t>(size)};
  }

  Value simple(std::uint8_t low, std::uint64_t number, const char* head) {
    if (const std::optional<double> real = real_of(low, number)) {
      return made(values_.real(*real), head);
    }
    switch (low) {
      case kFalse:
      case kTrue:
        return values_.boolean(low == kTrue);
      case kNull:
        return values_.null();
      default:
        // Section 3.3: no simple value below 32 has two bytes.
        return fail(low == kOneByteFollows && number < 32 ? Flaw::reserved : Flaw::unknown_simple, head, number);
    }
  }

  static std::optional<double> real_of(std::uint8_t low, std::uint64_t bits) noexcept {
    switch (low) {
      case kTwoBytesFollow:
        return half_value(static_cast<std::uint16_t>(bits));
      case kFourBytesFollow:
        return std::bit_cast<float>(static_cast<std::uint32_t>(bits));
      case kEightBytesFollow:
        return std::bit_cast<double>(bits);
      default:
        return std::nullopt;
    }
  }

  Value nested(Major major, std::uint64_t number, const char* head, bool hashable) {
    if (depth_ == limits_.depth) {
      return fail(Flaw::too_deep, head, limits_.depth);
    }
    ++depth_;
    Value value{};
    if (major == Major::array) {
      value = array(number, head, hashable);
    } else if (major == Major::tag) {
      value = tagged(number, head, hashable);
    } else {
      value = hashable ? fail(Flaw::key_unhashable, head) : map(number, head);
    }
    --depth_;
    return value;
  }

  // Whether so many more items can be there. Each takes a byte at least, and none is in two containers.
  bool claim(std::uint64_t count, std::uint64_t each, const char* head) noexcept {
    if (count <= items_left_ / each) {
      items_left_ -= count * each;
      return true;
    }
    if (count > left() / each || limits_.items >= static_cast<std::size_t>(end_ - start_)) {
      fail(Flaw::truncated, head);
    } else {
      fail(Flaw::too_many, head, limits_.items);
    }
    return false;
  }

  Value abandon(Value container) noexcept {
    values_.drop(container);
    return Value{};
  }

  Value array(std::uint64_t count, const char* head, bool hashable) {
    if (!claim(count, 1, head)) {
      return Value{};
    }
    const Value list = values_.list(count, hashable);
    if (!list) {
      return fail(values_.flaw(), head);
    }
    for (std::uint64_t i = 0; i < count; ++i) {
      const Value value = item(hashable);
      if (!value) {
        return abandon(list);
      }
      values_.set_item(list, i, value);
    }
    return values_.finish_list(list);
  }

  Value map(std::uint64_t count, const char* head) {
    if (!claim(count, 2, head)) {
      return Value{};
    }
    const Value map = values_.map(count);
    if (!map) {
      return fail(values_.flaw(), head);
    }
    for (std::uint64_t i = 0; i < count; ++i) {
      const Value name = key();
      if (!name) {
        return abandon(map);
      }
      const Value value = item(false);
      if (!value) {
        values_.drop(name);
        return abandon(map);
      }
      if (!values_.put(map, name, value)) {
        fail(values_.flaw(), head);
        return abandon(map);
      }
    }
    return made(values_.finish(map, count), head);
  }

  // Nearly always a short text.
  Value key() {
    if (at_ != end_) {
      const char* const head = at_;
      const auto size = static_cast<std::size_t>(static_cast<std::uint8_t>(*at_) ^ std::uint8_t{0x60});
      if (size < kOneByteFollows && size < left()) [[likely]] {
        ++at_;
        return made(values_.key(take(size)), head);
      }
    }
    return item(true);
  }

  Value tagged(std::uint64_t tag, const char* head, bool hashable) {
    const char* const content = at_;
    if (at_ == end_) {
      return fail(Flaw::truncated, head);
    }
    if (tag > kNegativeBig && tag != kSet) {
      return other_tag(tag, head, hashable);
    }
    const auto first = static_cast<std::uint8_t>(*at_++);
    std::uint64_t number = 0;
    if (!number_of(first, number)) {
      return Value{};
    }
    const auto major = static_cast<Major>(first >> 5U);
    const bool long_text = (major == Major::text || major == Major::bytes) && number > left();
    if (long_text) {
      return fail(Flaw::truncated, content);
    }
    if (tag == kTimeText && major == Major::text) {
      return time(parse_iso(take(number), NaiveTime::refused), head);
    }
    if (tag == kTimeNumber) {
      const std::optional<double> seconds = seconds_of(first, number);
      return seconds ? time(time_of_number(*seconds), head) : fail(Flaw::wrong_content, head, tag);
    }
    if ((tag == kPositiveBig || tag == kNegativeBig) && major == Major::bytes) {
      return made(values_.big(take(number), tag == kNegativeBig), head);
    }
    return tag == kSet && major == Major::array ? set(number, content, hashable) : fail(Flaw::wrong_content, head, tag);
  }

  Value other_tag(std::uint64_t tag, const char* head, bool hashable) {
    if (!values_.knows_tag(tag)) {
      return fail(Flaw::unknown_tag, head, tag);
    }
    const Value content = item(hashable);
    return content ? made(values_.tagged(tag, content), head) : Value{};
  }

  static std::optional<double> seconds_of(std::uint8_t first, std::uint64_t number) noexcept {
    switch (static_cast<Major>(first >> 5U)) {
      case Major::positive:
        return static_cast<double>(number);
      case Major::negative:
        return -1 - static_cast<double>(number);
      case Major::simple:
        return real_of(first & kIndefinite, number);
      default:
        return std::nullopt;
    }
  }

  Value time(const std::optional<ZonedTime>& time, const char* head) {
    return time ? made(values_.time(*time), head) : fail(Flaw::wrong_time, head);
  }

  Value set(std::uint64_t count, const char* head, bool hashable) {
    if (!claim(count, 1, head)) {
      return Value{};
    }
    const Value set = values_.set(hashable);
    if (!set) {
      return fail(values_.flaw(), head);
    }
    for (std::uint64_t i = 0; i < count; ++i) {
      const Value value = item(true);
      if (!value) {
        return abandon(set);
      }
      if (!values_.add(set, value)) {
        fail(values_.flaw(), head);
        return abandon(set);
      }
    }
    return made(values_.finish(set, count), head);
  }

  const char* start_;
  const char* at_;
  const char* end_;
  const Limits limits_;
  std::size_t depth_ = 0;
  std::size_t items_left_;
  Values& values_;
  Finding finding_;
};

}  // namespace peercore::wire::cbor
