#include "peercore/storage/sqlite.hpp"

#include <sqlite3.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <thread>
#include <utility>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "storage/memory_disk.hpp"
#include "storage/raw_database.hpp"
#include "storage/recording_vfs.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::storage {
namespace {

using namespace std::chrono_literals;
using namespace std::string_literals;
using ::testing::HasSubstr;
using testing::Io;
using testing::MemoryDisk;
using testing::RawDatabase;
using testing::RecordingVfs;
using testing::TemporaryFolder;

constexpr const char* kFile = "/disk/file.db";

Database opened(const std::string& path, OpenMode mode = OpenMode::create, const std::string& vfs = {}) {
  auto database = Database::open(path, mode, vfs);
  EXPECT_TRUE(database);
  return std::move(database).value();
}

TEST(Sqlite, LinksWhatItWasBuiltWith) { EXPECT_STREQ(sqlite_version(), SQLITE_VERSION); }

// ---- opening

TEST(SqliteDatabase, OpensWhatIsThereAndMakesWhatMayBeMade) {
  const TemporaryFolder folder;
  const std::string path = folder.file("file.db");
  for (const OpenMode mode : {OpenMode::read, OpenMode::write}) {
    const auto missing = Database::open(path, mode, {});
    ASSERT_FALSE(missing);
    EXPECT_EQ(missing.error().code, Errc::store_cannot_open);
    EXPECT_THAT(missing.error().message(), HasSubstr(path));
  }
  EXPECT_TRUE(opened(path).execute("CREATE TABLE t (x)"));
  EXPECT_TRUE(opened(path, OpenMode::write).execute("INSERT INTO t VALUES (1)"));
  Database reader = opened(path, OpenMode::read);
  EXPECT_EQ(reader.query_int("SELECT count(*) FROM t").value(), 1);
  EXPECT_EQ(reader.execute("INSERT INTO t VALUES (2)").error().code, Errc::store_read_only);
}

TEST(SqliteDatabase, ErrorsOfTheFileHaveTheirCode) {
  const std::pair<std::string, Errc> bad[] = {
      {"this is not a database, but it is long enough to be looked at closely", Errc::store_not_a_database}};
  for (const auto& [bytes, code] : bad) {
    MemoryDisk disk({{kFile, bytes + std::string(4096, '.')}});
    const RecordingVfs vfs(disk);
    Database database = opened(kFile, OpenMode::write, vfs.name());
    EXPECT_EQ(database.query_int("SELECT count(*) FROM sqlite_master").error().code, code);
  }
}

TEST(SqliteDatabase, ErrorsOfTheDiskHaveTheirCode) {
  const std::pair<int, Errc> statuses[] = {
      {SQLITE_IOERR_WRITE, Errc::store_io},  {SQLITE_FULL, Errc::store_full},
      {SQLITE_CORRUPT, Errc::store_corrupt}, {SQLITE_READONLY, Errc::store_read_only},
      {SQLITE_NOMEM, Errc::out_of_memory},   {SQLITE_PERM, Errc::store_failed}};
  for (const auto& [status, code] : statuses) {
    MemoryDisk disk;
    const RecordingVfs vfs(disk);
    Database database = opened(kFile, OpenMode::create, vfs.name());
    ASSERT_TRUE(database.execute("CREATE TABLE t (x)"));
    disk.fail({{Io::write}, 0, 1000, status});
    const auto failed = database.execute("INSERT INTO t VALUES (1)");
    ASSERT_FALSE(failed);
    EXPECT_EQ(failed.error().code, code) << failed.error().message();
    EXPECT_THAT(failed.error().message(), HasSubstr(kFile));
  }
}

// ---- busy handling

TEST(SqliteDatabase, WaitsForALockUpToItsTimeout) {
  MemoryDisk disk;
  const RecordingVfs vfs(disk);
  Database database = opened(kFile, OpenMode::create, vfs.name());
  RawDatabase other(kFile, vfs.name());
  other.rows("BEGIN IMMEDIATE");
  std::atomic<std::uint64_t> waits{0};
  database.set_busy_timeout(50ms, waits);
  const auto begun = std::chrono::steady_clock::now();
  const auto refused = database.execute("BEGIN IMMEDIATE");
  EXPECT_GE(std::chrono::steady_clock::now() - begun, 50ms);
  EXPECT_EQ(refused.error().code, Errc::store_busy);
  EXPECT_EQ(waits, 1U);
  database.set_busy_timeout(60s, waits);
  std::thread ending([&] {
    std::this_thread::sleep_for(20ms);
    other.rows("COMMIT");
  });
  EXPECT_TRUE(database.execute("BEGIN IMMEDIATE"));
  EXPECT_TRUE(database.in_transaction());
  ending.join();
}

// ---- values

TEST(SqliteStatement, ValuesComeBackAsTheyWere) {
  Database database = opened(":memory:");
  ASSERT_TRUE(database.execute("CREATE TABLE t (a TEXT, b INTEGER, c)"));
  Statement insert(database, "INSERT INTO t VALUES (?, ?, ?)");
  const std::string text = "with \0 inside, gr\xC3\xBC\xC3\x9F"s;
  EXPECT_EQ(insert.run(text, std::int64_t{-7}, std::optional<std::int64_t>{}).value(), 1);
  EXPECT_EQ(insert.run(std::string_view{}, std::optional<std::int64_t>{INT64_MAX}, "literal").value(), 1);
  Statement select(database, "SELECT a, b, c FROM t ORDER BY rowid");
  int row_number = 0;
  ASSERT_TRUE(select.for_each([&](Statement& row) {
    if (row_number++ == 0) {
      EXPECT_EQ(row.text(0), text);
      EXPECT_EQ(row.integer(1), -7);
      EXPECT_TRUE(row.is_null(2));
      EXPECT_EQ(row.optional_text(2), std::nullopt);
      EXPECT_EQ(row.optional_integer(2), std::nullopt);
    } else {
      EXPECT_TRUE(row.is_text(0)) << "an empty text is not NULL";
      EXPECT_EQ(row.text(0), "");
      EXPECT_EQ(row.optional_integer(1), INT64_MAX);
      EXPECT_EQ(row.optional_text(2), "literal");
    }
  }));
  EXPECT_EQ(row_number, 2);
  EXPECT_EQ(select.columns(), 3);
  EXPECT_EQ(select.column_name(1), "b");
}

TEST(SqliteStatement, RawValuesKeepTheirKind) {
  using Value = queue::RawValue::Kind;
  Database database = opened(":memory:");
  ASSERT_TRUE(database.execute("CREATE TABLE t (a)"));
  Statement insert(database, "INSERT INTO t VALUES (?)");
  const queue::RawValue values[] = {{Value::null, 0, 0.0, {}},
                                    {Value::integer, -3, 0.0, {}},
                                    {Value::real, 0, 2.5, {}},
                                    {Value::text, 0, 0.0, "text"},
                                    {Value::blob, 0, 0.0, std::string("\0\xFF", 2)},
                                    {Value::blob, 0, 0.0, {}}};
  for (const queue::RawValue& value : values) {
    ASSERT_TRUE(insert.run(value));
  }
  std::size_t number = 0;
  Statement select(database, "SELECT a FROM t ORDER BY rowid");
  ASSERT_TRUE(select.for_each([&](Statement& row) {
    const queue::RawValue found = row.raw(0);
    const queue::RawValue& wanted = values[number++];
    EXPECT_EQ(found.integer, wanted.integer);
    EXPECT_EQ(found.real, wanted.real);
    EXPECT_EQ(found.bytes, wanted.bytes);
  }));
  EXPECT_EQ(number, std::size(values));
}

TEST(SqliteStatement, IsUsableAgainAfterAnError) {
  Database database = opened(":memory:");
  ASSERT_TRUE(database.execute("CREATE TABLE t (a TEXT UNIQUE NOT NULL)"));
  Statement insert(database, "INSERT INTO t VALUES (?)");
  EXPECT_TRUE(insert.run("a"));
  EXPECT_EQ(insert.run("a").error().code, Errc::store_constraint);
  EXPECT_EQ(insert.run(std::optional<std::int64_t>{}).error().code, Errc::store_constraint);
  EXPECT_TRUE(insert.run("b"));
  EXPECT_EQ(database.query_int("SELECT count(*) FROM t").value(), 2);
}

TEST(SqliteStatement, WrongSqlIsAnErrorEachTime) {
  Database database = opened(":memory:");
  Statement wrong(database, "SELECT nothing FROM nowhere");
  for (int round = 0; round < 2; ++round) {
    EXPECT_EQ(wrong.run().error().code, Errc::store_failed);
  }
  EXPECT_EQ(database.query_text("SELECT NULL").value(), std::nullopt);
  EXPECT_EQ(database.query_text("SELECT 'a' UNION ALL SELECT 'b'").value(), "a");
  EXPECT_EQ(database.query_text("SELECT 1 WHERE 0").value(), std::nullopt);
}

TEST(SqliteStatement, CountsItsSteps) {
  Database database = opened(":memory:");
  Statement counting(
      database, "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) SELECT max(i) FROM n");
  EXPECT_EQ(counting.take_steps(), 0);
  ASSERT_TRUE(counting.run());
  EXPECT_GT(counting.take_steps(), 1000);
  EXPECT_EQ(counting.take_steps(), 0);
}

TEST(SqliteDatabase, MovesWithItsWaits) {
  Database first = opened(":memory:");
  ASSERT_TRUE(first.execute("CREATE TABLE t (x)"));
  Database second = std::move(first);
  EXPECT_EQ(second.query_int("SELECT count(*) FROM t").value(), 0);
  Database third = opened(":memory:");
  third = std::move(second);
  EXPECT_EQ(third.query_int("SELECT count(*) FROM t").value(), 0);
}

TEST(ValueSizes, CountsBytesOfAnyTypeOfValue) {
  auto database = Database::open(":memory:", OpenMode::create, {}).value();
  ASSERT_TRUE(database.execute("CREATE TABLE t (v); INSERT INTO t VALUES ('\xC3\xA9'), (1234), (NULL), (x'000102')"));
  ValueSizes sizes(database, "t", "v");
  EXPECT_EQ(sizes.of(1).value(), 2U);
  EXPECT_EQ(sizes.of(2).value(), 4U);
  EXPECT_EQ(sizes.of(3).value(), 0U);
  EXPECT_EQ(sizes.of(4).value(), 3U);
  EXPECT_EQ(sizes.of(1).value(), 2U);
}

}  // namespace
}  // namespace peercore::storage
