#include "peercore/dht/value_store.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

constexpr Time kStart{Seconds(0), Seconds(kEpoch)};

std::string record_numbered(std::uint64_t number, unsigned owner = 1) {
  return sign_record(key_pair(owner), number, kEpoch + 100, "body");
}

void flood(ValueStore& store, const Endpoint& source, int count) {
  for (int i = 0; i < count; ++i) {
    const Id key = key_of(source.host() + "/" + std::to_string(i));
    store.put(key, text(std::string(1000, 'x')), source, kStart);
  }
}

TEST(ValueStore, APlainValueYieldsToTheNextAndExpires) {
  ValueStore store({});
  store.put({}, text("a"), Network::endpoint(1), kStart);
  store.put({}, text("b"), Network::endpoint(2), kStart);
  EXPECT_EQ(store.get({}, ValueStore::kLifetime - Seconds(1)), text("b"));
  EXPECT_EQ(store.get({}, ValueStore::kLifetime), "");
  store.sweep(ValueStore::kLifetime, {}, 0);
  EXPECT_EQ(store.bytes(), 0U);
}

TEST(ValueStore, ARecordYieldsOnlyToItsOwnersNewerOne) {
  ValueStore store({});
  const Id key = key_in(record_numbered(1));
  EXPECT_TRUE(store.put(key, text("squatter"), {}, kStart));
  EXPECT_TRUE(store.put(key, record_numbered(5), {}, kStart));
  std::string forged = record_numbered(9);
  forged.back() ^= 1;
  for (const std::string& other :
       {text("plain"), record_numbered(4), record_numbered(9, 2), forged,
        sign_record(key_pair(1), 9, kEpoch, "expired"), sign_record(key_pair(1), 9, kEpoch + 90'000, "too long")}) {
    EXPECT_FALSE(store.put(key, other, {}, kStart));
  }
  EXPECT_EQ(store.get(key, {}), record_numbered(5));
  EXPECT_TRUE(store.put(key, record_numbered(6), {}, kStart));
  EXPECT_EQ(store.get(key, Seconds(99)), record_numbered(6));
  EXPECT_EQ(store.get(key, Seconds(100)), "");
  EXPECT_EQ(store.size(), 1U);
}

TEST(ValueStore, APageThatOneAddressHasFilledHasRoomForAnother) {
  ValueStore store({});
  const Id key = page_key("ocr", 0);
  unsigned owner = 0;
  const auto put_next = [&](std::size_t source) {
    while (key_pair(++owner).public_key()[0] % kPages != 0) {
    }
    return store.put(key, sign_page(key_pair(owner), "ocr", kEpoch + 9), Network::endpoint(source), kStart);
  };
  for (std::size_t i = 0; i <= kMaxPageEntries; ++i) {
    EXPECT_EQ(put_next(1), i < kMaxPageEntries);
  }
  EXPECT_TRUE(put_next(2));
  const std::string page = store.get(key, {});
  EXPECT_EQ(SignedValue::parse(page)->entries.size(), kMaxPageEntries);
}

TEST(ValueStore, AFloodEvictsOnlyItsOwn) {
  ValueStore store({.per_address = 64'000, .total = 200'000});
  const Endpoint attacker = Network::endpoint(1), neighbour{attacker.ip, 1};
  store.put({1}, text("honest"), Network::endpoint(0), kStart);
  store.put({2}, text("same address"), neighbour, kStart);
  store.put({1}, text("honest"), attacker, kStart);
  flood(store, attacker, 200);
  EXPECT_LE(store.bytes(), 65'000U);
  EXPECT_EQ(store.get({2}, {}), text("same address"));

  for (std::size_t source = 2; source < 6; ++source) {
    flood(store, Network::endpoint(source), 100);
  }
  EXPECT_TRUE(store.put({3}, text(std::string(2000, 'n')), Network::endpoint(999), kStart));
  for (std::size_t source = 6; source < 400; ++source) {
    flood(store, Network::endpoint(source), 2);
  }
  EXPECT_LE(store.bytes(), 200'000U);
  EXPECT_EQ(store.get({1}, {}), text("honest"));
  EXPECT_NE(store.get({3}, {}), "");
}

}  // namespace
}  // namespace peercore::dht::testing
