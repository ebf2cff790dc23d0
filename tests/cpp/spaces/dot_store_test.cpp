#include "peercore/spaces/dot_store.hpp"

#include <gtest/gtest.h>

#include <limits>

#include "spaces/test_writer.hpp"

namespace peercore::spaces {
namespace {

struct Copy : TestWriter {
  DotStore store{"space", id, signer};

  BatchPtr put(std::optional<std::string_view> value, std::int64_t now_ms = 0) {
    const DotStore::Write write{"key", value};
    return store.write("m", {&write, 1}, now_ms).value().at(0);
  }
  Result<bool> take(const BatchPtr& news) { return store.apply(news, 0, nullptr); }
  [[nodiscard]] std::string_view value() const { return store.get("m", "key").value_or("none"); }
};

TEST(DotStore, AWriteReplacesEvenTheLatestStamp) {
  Copy ann, ben;
  EXPECT_TRUE(ben.take(ann.put("future", std::numeric_limits<std::int64_t>::max())).value());
  EXPECT_TRUE(ann.take(ben.put("now")).value());
  EXPECT_EQ(ann.value(), "now");
  EXPECT_EQ(ann.store.fingerprint(), ben.store.fingerprint());
}

TEST(DotStore, ADeleteUncoversAWriteThatItHadNotSeen) {
  Copy ann, ben;
  ben.put("earlier", 1);
  EXPECT_TRUE(ben.take(ann.put("later", 2)).value());
  EXPECT_EQ(ben.value(), "later");
  EXPECT_TRUE(ben.take(ann.put(std::nullopt)).value());
  EXPECT_EQ(ben.value(), "earlier");
}

TEST(DotStore, NewsWaitsForWhatItRemoves) {
  Copy ann, ben, cat;
  const BatchPtr written = ann.put("value");
  EXPECT_TRUE(ben.take(written).value());
  const BatchPtr deleted = ben.put(std::nullopt);
  EXPECT_FALSE(cat.take(deleted).value());
  EXPECT_TRUE(cat.take(written).value());
  EXPECT_TRUE(cat.take(deleted).value());
  EXPECT_FALSE(cat.take(written).value());
  EXPECT_TRUE(cat.store.collections().empty());
}

TEST(DotStore, RefusesPrunedNewsAndAMalformedRemoval) {
  Copy ann, ben;
  EXPECT_FALSE(ben.take(ann.batch(0, 2)->pruned(1)).ok());
  EXPECT_FALSE(ben.take(ann.batch(0, 1, {"", "", "cut"})).ok());
  EXPECT_EQ(ben.store.fingerprint(), 0U);
}

}  // namespace
}  // namespace peercore::spaces
