#include "peercore/registry/change_log.hpp"

#include <gtest/gtest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <csignal>
#include <random>
#include <string>
#include <tuple>
#include <vector>

#include "base/platform/temporary_file.hpp"

namespace peercore::registry {
namespace {

using Appended = ChangeLog::Appended;
using Guard = ChangeLog::Guard;
using Lines = std::vector<std::string>;

class ChangeLogTest : public ::testing::Test {
 protected:
  ChangeLog open(bool alone = false, std::int64_t owner = 1) {
    return ChangeLog::open(fd(), path(), alone, owner, {.compact_at = 1000, .max = 8000}).value();
  }
  [[nodiscard]] int fd() const noexcept { return file_.fd.get(); }
  [[nodiscard]] const std::string& path() const noexcept { return file_.path; }

  static Appended hear(ChangeLog& log, std::string_view id, std::int64_t time, Guard guard = Guard::none) {
    return log.append({.id = id, .value = time}, guard);
  }
  static Appended change(ChangeLog& log, std::string_view id, std::string_view body, Guard guard = Guard::none) {
    return log.append({.kind = ChangeLog::Kind::change, .id = id, .body = body}, guard);
  }
  static Appended save(ChangeLog& log) {
    std::ignore = read(log);
    return log.append(
        {.kind = ChangeLog::Kind::save, .value = static_cast<std::int64_t>(log.position()), .body = "file"},
        Guard::none);
  }
  static Lines read(ChangeLog& log) {
    std::string buffer;
    Lines lines;
    for (const auto& record : log.read(buffer)) {
      const std::string what =
          record.kind == ChangeLog::Kind::change ? std::string(record.body) : std::to_string(record.value);
      lines.push_back((record.kind == ChangeLog::Kind::save ? "saved" : std::string(record.id)) + " " + what);
    }
    return lines;
  }

 private:
  peercore::testing::TemporaryFile file_;
};

TEST_F(ChangeLogTest, OthersReadEachRecordOnceAndTheWriterOnlyItsChanges) {
  ChangeLog one = open(true), other = open();
  EXPECT_EQ(read(one), Lines{});
  ASSERT_EQ(hear(one, "a", 5), Appended::yes);
  EXPECT_FALSE(one.has_news());
  ASSERT_EQ(change(one, "b", "new"), Appended::yes);
  EXPECT_EQ(read(other), (Lines{"a 5", "b new"}));
  EXPECT_FALSE(other.has_news());
  EXPECT_EQ(read(other), Lines{});
  EXPECT_EQ(read(one), Lines{"b new"});
}

TEST_F(ChangeLogTest, ANewHandleBeginsAfterTheLastSaveAlsoIfItIsAlone) {
  {
    ChangeLog killed = open(true);
    ASSERT_EQ(change(killed, "a", "old"), Appended::yes);
    ASSERT_EQ(save(killed), Appended::yes);
    EXPECT_FALSE(killed.has_unsaved());
    ASSERT_EQ(change(killed, "b", "new"), Appended::yes);
  }
  ChangeLog next = open(true);
  EXPECT_TRUE(next.has_unsaved());
  EXPECT_EQ(read(next), (Lines{"saved 1", "b new"}));
  ChangeLog of_another_folder = open(true, 2);
  EXPECT_EQ(read(of_another_folder), Lines{});
}

TEST_F(ChangeLogTest, AGuardStopsAnAppendThatMissedARecordAboutTheSameId) {
  ChangeLog one = open(true), other = open();
  ASSERT_EQ(hear(one, "a", 1), Appended::yes);
  ASSERT_EQ(change(one, "b", "gone"), Appended::yes);
  EXPECT_EQ(change(other, "a", "stale", Guard::changes_and_heartbeats), Appended::conflict);
  EXPECT_EQ(hear(other, "b", 2, Guard::changes), Appended::conflict);
  EXPECT_EQ(hear(other, "a", 2, Guard::changes), Appended::yes);
  EXPECT_EQ(read(other), (Lines{"a 1", "b gone", "a 2"}));
  EXPECT_EQ(change(other, "a", "stale", Guard::changes_and_heartbeats), Appended::yes);
}

TEST_F(ChangeLogTest, HeartbeatsNeverFillItAndPushOutNoUnsavedChange) {
  ChangeLog one = open(true), idle = open();
  ASSERT_EQ(change(one, "a", "new"), Appended::yes);
  ASSERT_EQ(hear(one, "quiet", 7), Appended::yes);
  for (int time = 0; time < 10'000; ++time) {
    ASSERT_EQ(hear(one, "a", time), Appended::yes);
  }
  const Lines lines = read(idle);
  ASSERT_LT(lines.size(), 50U);
  EXPECT_EQ((Lines{lines[0], lines[1], lines.back()}), (Lines{"a new", "quiet 7", "a 9999"}));
}

TEST_F(ChangeLogTest, AReaderIsToldWhenItHasMissedSavedRecords) {
  ChangeLog one = open(true), idle = open();
  ASSERT_EQ(change(one, "a", std::string(950, 'x')), Appended::yes);
  ASSERT_EQ(save(one), Appended::yes);
  EXPECT_EQ(hear(idle, "b", 1, Guard::changes), Appended::conflict);
  std::string buffer;
  const auto records = idle.read(buffer);
  ASSERT_EQ(records.size(), 2U);
  EXPECT_EQ(records[0].kind, ChangeLog::Kind::save);
  EXPECT_EQ(records[0].value, 1);
  EXPECT_EQ(records[0].body, "");
}

TEST_F(ChangeLogTest, AFullLogRefusesUntilThereIsASave) {
  ChangeLog log = open(true);
  std::size_t count = 0;
  while (change(log, "a", std::string(75, 'x')) == Appended::yes) {
    ++count;
  }
  EXPECT_EQ(count, 80U);
  EXPECT_EQ(hear(log, std::string(70'000, 'i'), 1), Appended::refused);
  EXPECT_EQ(read(log).size(), count);
  EXPECT_EQ(save(log), Appended::yes);
  EXPECT_EQ(change(log, "a", "fits"), Appended::yes);
}

TEST_F(ChangeLogTest, AnotherVersionIsRefusedAndLeftAlone) {
  std::ignore = open(true);
  const std::uint32_t version = 2;
  ASSERT_EQ(::pwrite(fd(), &version, sizeof version, SharedFile::kLockBytes + 4), 4);
  EXPECT_FALSE(ChangeLog::open(fd(), path(), true, 1, {}));
  EXPECT_FALSE(ChangeLog::open(fd(), path(), false, 1, {}));
}

TEST_F(ChangeLogTest, NumbersThatNoWriterCanHaveLeftAreRefused) {
  for (const int offset : {24, 32, 40, 48}) {
    std::ignore = open(true, offset);
    const std::uint64_t number = std::uint64_t{1} << 63U;
    ASSERT_EQ(::pwrite(fd(), &number, sizeof number, static_cast<off_t>(SharedFile::kLockBytes) + offset), 8);
    EXPECT_FALSE(ChangeLog::open(fd(), path(), true, offset, {})) << offset;
  }
}

TEST_F(ChangeLogTest, DamageAnywhereBehindTheLockStaysInsideTheFile) {
  std::mt19937 random(1);  // NOLINT(bugprone-random-generator-seed): a repeatable trace
  for (int round = 0; round < 2000; ++round) {
    ChangeLog log = open(true, round);
    for (int step = 0; step < 60; ++step) {
      const auto byte = static_cast<char>(random());
      const auto at = static_cast<off_t>(SharedFile::kLockBytes + 16 + random() % 300);
      ASSERT_EQ(::pwrite(fd(), &byte, step % 10 == 0 ? 1 : 0, at), step % 10 == 0 ? 1 : 0);
      std::ignore = change(log, "a", "body", Guard::changes);
      ASSERT_LE(read(log).size(), 8000U / 24 + 1);
    }
  }
}

TEST_F(ChangeLogTest, AWriterThatIsKilledAtAnyMomentLeavesWholeRecordsInOrder) {
  ChangeLog reader = open(true);
  for (int round = 0; round < 30; ++round) {
    std::ignore = read(reader);
    const pid_t child = ::fork();
    ASSERT_GE(child, 0);
    if (child == 0) {
      for (std::int64_t time = 0;; ++time) {
        std::ignore = hear(reader, std::to_string(time % 7), time);
      }
    }
    while (!reader.has_news()) {
    }
    ::usleep(static_cast<useconds_t>(round * 20));
    ::kill(child, SIGKILL);
    ::waitpid(child, nullptr, 0);
    std::string buffer;
    std::int64_t before = -1;
    for (const auto& record : reader.read(buffer)) {
      ASSERT_EQ(record.id, std::to_string(record.value % 7));
      ASSERT_GT(record.value, before);
      before = record.value;
    }
    ASSERT_GE(before, 0);
  }
}

}  // namespace
}  // namespace peercore::registry
