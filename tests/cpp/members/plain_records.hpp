#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <random>
#include <string>

#include "peercore/base/big_endian.hpp"
#include "peercore/members/membership.hpp"

namespace peercore::members::testing {

/// The last word is the number itself.
inline Id id_of(std::uint64_t number) {
  static std::map<std::uint64_t, Id> known;  // seeding is slow
  const auto [place, is_new] = known.try_emplace(number);
  if (is_new) {
    std::mt19937_64 random(number);
    place->second = {random(), random(), random(), number};
  }
  return place->second;
}

/// A record without a signature. Its bytes begin with the number (2), the rank, the version and whether it listens.
inline RecordPtr record_of(std::uint64_t number, std::uint64_t rank = 1, std::uint32_t version = 1, bool listens = true,
                           std::size_t size = 300) {
  std::string bytes(size, '\0');
  put_number<1>(put_number<1>(put_number<1>(put_number<2>(bytes.data(), number), rank), version), listens ? 1 : 0);
  return std::make_shared<Record>(Record{id_of(number), rank, version, listens, bytes});
}

inline RecordPtr open_plain(std::string_view bytes) {
  if (bytes.size() < 5) {
    return nullptr;
  }
  return record_of(get_number<2>(bytes.data()), get_number<1>(&bytes[2]), static_cast<std::uint8_t>(bytes[3]),
                   bytes[4] != 0, bytes.size());
}

inline RecordPtr next_record(const Record& last, std::uint64_t other_rank = 0) {
  return record_of(last.id[3], other_rank == 0 ? last.rank : other_rank + 1, last.version + 1, last.listens);
}

/// A decider with such records.
struct PlainMember : Membership {
  explicit PlainMember(const RecordPtr& record, Seconds now = {}, decltype(Host::open) open = open_plain)
      : Membership(
            {std::move(open), [this](std::uint64_t other_rank) { return next_record(*own().record, other_rank); },
             [](const Id&) { return false; }},
            record, now) {}
  PlainMember(const PlainMember&) = delete;
  PlainMember& operator=(const PlainMember&) = delete;
  ~PlainMember() = default;
};

}  // namespace peercore::members::testing
