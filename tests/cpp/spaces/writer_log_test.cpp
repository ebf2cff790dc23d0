#include "peercore/spaces/writer_log.hpp"

#include <gtest/gtest.h>

#include "spaces/test_writer.hpp"

namespace peercore::spaces {
namespace {

void ignore(const Leaf& /*leaf*/) {}

TEST(WriterLog, ASnapshotKeepsItsMoment) {
  const TestWriter ann;
  WriterLog log(ann.id);
  log.append(ann.batch(0, 4), ignore);
  log.append(ann.batch(4, 4), ignore);
  const auto before = log.snapshot();
  log.remove(3, 7, ignore);
  EXPECT_EQ(before->edges(), (Edges{0, 8}));
  EXPECT_EQ(log.snapshot()->edges(), (Edges{0, 3, 7, 8}));
  EXPECT_EQ(log.snapshot()->digest, digest_of(Edges{0, 3, 7, 8}));
  EXPECT_NE(log.fingerprint(), before->fingerprint);
}

TEST(WriterLog, KeepsADeadBatchOnlyWhileItIsTheLast) {
  const TestWriter ann;
  WriterLog log(ann.id);
  log.append(ann.batch(0, 4), ignore);
  log.remove(0, 4, ignore);
  EXPECT_EQ(log.seen(), 4U);
  log.append(ann.batch(9, 1), ignore);
  std::vector<Row> rows;
  log.take_rows(rows);
  log.take_rows(rows);
  ASSERT_EQ(rows.size(), 2U);
  EXPECT_FALSE(rows[0].batch);
  EXPECT_EQ(rows[1].batch, log.snapshot()->batch_after(0));
}

}  // namespace
}  // namespace peercore::spaces
