#include <gtest/gtest.h>

#include "spaces/test_writer.hpp"

namespace peercore::spaces {
namespace {

TEST(Batch, StaysValidHoweverItIsPruned) {
  const BatchPtr whole = TestWriter().batch(10, 7);
  for (unsigned kept = 0; kept < 128; ++kept) {
    const BatchPtr pruned = whole->pruned(kept | 5U)->pruned(kept);
    EXPECT_TRUE(pruned->verify("space"));
    EXPECT_EQ(pruned->record(), whole->pruned(kept)->record());
    EXPECT_EQ(pruned->leaves().size(), LeafSet(kept).count());
  }
}

TEST(Batch, TheSignatureCoversEachByteAndTheSpace) {
  const BatchPtr batch = TestWriter().batch(0, 3)->pruned(5);
  EXPECT_FALSE(batch->verify("other"));
  const std::string whole = batch->writer() + batch->record();
  for (std::size_t at = 0; at < whole.size(); ++at) {
    std::string damaged = whole;
    damaged[at] ^= 1;
    const BatchPtr parsed = Batch::parse(damaged.substr(0, kWriterBytes), damaged.substr(kWriterBytes));
    EXPECT_FALSE(parsed && parsed->verify("space")) << at;
  }
}

TEST(Batch, RefusesWhatIsCutOrTooLarge) {
  const TestWriter ann;
  const std::string record = ann.batch(0, 3)->record();
  for (std::size_t size = 0; size < record.size(); ++size) {
    EXPECT_FALSE(Batch::parse(ann.id, record.substr(0, size))) << size;
  }
  EXPECT_FALSE(Batch::parse(ann.id, record + "x"));
  EXPECT_TRUE(ann.batch(0, kMaxLeaves));
  EXPECT_FALSE(ann.batch(0, kMaxLeaves + 1));
  EXPECT_FALSE(ann.batch(~Seq{0}, 1));
  EXPECT_FALSE(ann.batch(0, 1, {"m", "", std::string(kMaxBatchBytes, 'x')}));
}

}  // namespace
}  // namespace peercore::spaces
