#include "peercore/storage/queue_schema.hpp"

#include <algorithm>
#include <string>
#include <vector>

namespace peercore::storage {
namespace {

// v1.2's tables. The column types matter: TIMESTAMP has NUMERIC affinity.
constexpr const char* kMessages =
    "CREATE TABLE IF NOT EXISTS messages (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT UNIQUE NOT NULL, "
    "sender_id TEXT NOT NULL, recipient_id TEXT NOT NULL, message_type TEXT NOT NULL, payload TEXT NOT NULL, "
    "priority INTEGER DEFAULT 5, created_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, expires_at TIMESTAMP, "
    "status TEXT DEFAULT 'pending', retry_count INTEGER DEFAULT 0, max_retries INTEGER DEFAULT 5, "
    "next_retry_at TIMESTAMP, delivered_at TIMESTAMP, error_message TEXT)";
constexpr const char* kPeers =
    "CREATE TABLE IF NOT EXISTS peers (peer_id TEXT PRIMARY KEY, status TEXT DEFAULT 'offline', last_seen TIMESTAMP, "
    "last_heartbeat TIMESTAMP, endpoint TEXT, metadata TEXT)";
constexpr const char* kAttempts =
    "CREATE TABLE IF NOT EXISTS delivery_attempts (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT NOT NULL, "
    "attempted_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, success BOOLEAN, error_message TEXT, "
    "FOREIGN KEY (message_id) REFERENCES messages(message_id))";
constexpr const char* kIndices[] = {"CREATE INDEX IF NOT EXISTS idx_recipient_status ON messages(recipient_id, status)",
                                    "CREATE INDEX IF NOT EXISTS idx_next_retry ON messages(next_retry_at, status)",
                                    "CREATE INDEX IF NOT EXISTS idx_expires ON messages(expires_at)"};

struct Table {
  const char* name;
  std::vector<std::string> columns;
};

const std::vector<Table>& tables() {
  static const std::vector<Table> all = {
      {"messages",
       {"id", "message_id", "sender_id", "recipient_id", "message_type", "payload", "priority", "created_at",
        "expires_at", "status", "retry_count", "max_retries", "next_retry_at", "delivered_at", "error_message"}},
      {"peers", {"peer_id", "status", "last_seen"}},
      {"delivery_attempts", {"message_id", "attempted_at", "success", "error_message"}}};
  return all;
}

Error foreign(const std::string& why) { return {Errc::store_schema, "not the schema of an offline queue: " + why}; }

Result<void> check_table(Database& database, const Table& table) {
  std::vector<std::string> columns;
  std::string unknown_required;
  bool plain_id = true;
  Statement info(database,
                 std::string("SELECT name, \"notnull\", dflt_value, pk, upper(type) FROM pragma_table_info('") +
                     table.name + "')");
  const auto read = info.for_each([&](Statement& row) {
    const std::string name = row.text(0);
    columns.push_back(name);
    const bool known = std::find(table.columns.begin(), table.columns.end(), name) != table.columns.end();
    if (!known && row.integer(1) != 0 && row.is_null(2) && row.integer(3) == 0) {
      unknown_required = name;
    }
    if (name == "id" && (row.integer(3) != 1 || row.text(4) != "INTEGER")) {
      plain_id = false;
    }
  });
  if (!read) {
    return read.error();
  }
  if (columns.empty()) {
    return {};
  }
  for (const std::string& name : table.columns) {
    if (std::find(columns.begin(), columns.end(), name) == columns.end()) {
      return foreign(std::string("table ") + table.name + " has no column " + name);
    }
  }
  if (!unknown_required.empty()) {
    return foreign(std::string("table ") + table.name + " requires a column " + unknown_required);
  }
  return plain_id ? Result<void>() : foreign(std::string("table ") + table.name + " has another primary key");
}

Result<void> check_unique_ids(Database& database) {
  const auto tables_found = database.query_int("SELECT count(*) FROM sqlite_master WHERE name = 'messages'");
  if (!tables_found || tables_found.value() == 0) {
    return tables_found ? Result<void>() : tables_found.error();
  }
  const auto unique = database.query_int(
      "SELECT count(*) FROM pragma_index_list('messages') AS i WHERE i.\"unique\" AND NOT i.partial AND "
      "(SELECT group_concat(name) FROM pragma_index_info(i.name)) = 'message_id'");
  if (!unique) {
    return unique.error();
  }
  return unique.value() > 0 ? Result<void>() : foreign("message_id of table messages is not unique");
}

Result<bool> exists(Database& database, const char* query) {
  const auto found = database.query_int(query);
  return found ? Result<bool>(found.value() != 0) : found.error();
}

}  // namespace

Result<void> check_schema(Database& database) {
  const auto version = database.query_int("PRAGMA user_version");
  if (!version) {
    return version.error();
  }
  if (version.value() != 0) {
    return foreign("user_version is " + std::to_string(version.value()) + ", this library knows 0");
  }
  const auto other = database.query_text(
      "SELECT name || ' is a ' || type FROM sqlite_master WHERE type <> 'table' AND name IN ('messages', 'peers', "
      "'delivery_attempts', 'peercore_leases', 'peercore_scheduled')");
  if (!other) {
    return other.error();
  }
  if (other.value()) {
    return foreign(*other.value());
  }
  for (const Table& table : tables()) {
    PEERCORE_RETURN_IF_ERROR(check_table(database, table));
  }
  return check_unique_ids(database);
}

Result<bool> schema_is_complete(Database& database) {
  const auto found = database.query_int(
      "SELECT count(*) FROM sqlite_master WHERE name IN ('messages', 'peers', 'delivery_attempts', "
      "'idx_recipient_status', 'idx_next_retry', 'idx_expires')");
  return found ? Result<bool>(found.value() == 6) : found.error();
}

Result<void> create_schema(Database& database) {
  for (const char* sql : {kMessages, kPeers, kAttempts, kIndices[0], kIndices[1], kIndices[2]}) {
    PEERCORE_RETURN_IF_ERROR(database.execute(sql));
  }
  return {};
}

Result<SchemaExtras> find_extras(Database& database) {
  const auto failed_at =
      exists(database, "SELECT count(*) FROM pragma_table_info('messages') WHERE name = 'failed_at'");
  const auto leases = exists(database, "SELECT count(*) FROM sqlite_master WHERE name = 'peercore_leases'");
  const auto index = exists(database, "SELECT count(*) FROM sqlite_master WHERE name = 'idx_peercore_pending'");
  const auto scheduled = exists(database, "SELECT count(*) FROM sqlite_master WHERE name = 'peercore_scheduled'");
  const auto attempts = exists(database, "SELECT count(*) FROM sqlite_master WHERE name = 'idx_peercore_attempts'");
  const auto retries = exists(database, "SELECT count(*) FROM sqlite_master WHERE name = 'idx_peercore_retries'");
  const auto padding =
      exists(database, "SELECT count(*) FROM pragma_table_info('messages') WHERE name = 'peercore_padding'");
  for (const auto* found : {&failed_at, &leases, &index, &scheduled, &attempts, &retries, &padding}) {
    if (!*found) {
      return found->error();
    }
  }
  return SchemaExtras{failed_at.value(), leases.value(),  index.value(),  scheduled.value(),
                      attempts.value(),  retries.value(), padding.value()};
}

Result<void> add_failed_at(Database& database) {
  return database.execute("ALTER TABLE messages ADD COLUMN failed_at TIMESTAMP");
}

Result<void> add_padding(Database& database) {
  return database.execute("ALTER TABLE messages ADD COLUMN peercore_padding TEXT");
}

Result<void> add_leases(Database& database) {
  auto table = database.execute(
      "CREATE TABLE IF NOT EXISTS peercore_leases (message INTEGER PRIMARY KEY, recipient_id TEXT NOT NULL, "
      "owner TEXT NOT NULL, until TEXT NOT NULL)");
  return table ? database.execute("CREATE INDEX IF NOT EXISTS idx_peercore_leases ON peercore_leases(recipient_id)")
               : table;
}

Result<void> add_pending_index(Database& database) {
  return database.execute(
      "CREATE INDEX IF NOT EXISTS idx_peercore_pending ON messages(recipient_id, priority, created_at) "
      "WHERE status = 'pending'");
}

Result<void> add_attempts_index(Database& database) {
  return database.execute("CREATE INDEX IF NOT EXISTS idx_peercore_attempts ON delivery_attempts(message_id)");
}

Result<void> add_retries_index(Database& database) {
  return database.execute(
      "CREATE INDEX IF NOT EXISTS idx_peercore_retries "
      "ON messages(recipient_id, priority, next_retry_at, created_at, id, expires_at) WHERE status = 'pending'");
}

Result<void> add_scheduled(Database& database) {
  return database.execute(
      "CREATE TABLE IF NOT EXISTS peercore_scheduled (id INTEGER PRIMARY KEY, message_id TEXT UNIQUE NOT NULL, "
      "sender_id TEXT NOT NULL, recipient_id TEXT NOT NULL, message_type TEXT NOT NULL, payload TEXT NOT NULL, "
      "priority INTEGER, max_retries INTEGER, created_at TIMESTAMP, expires_at TIMESTAMP, due_at TEXT NOT NULL); "
      "CREATE INDEX IF NOT EXISTS idx_peercore_due ON peercore_scheduled(due_at); "
      "CREATE INDEX IF NOT EXISTS idx_peercore_scheduled ON peercore_scheduled(recipient_id, due_at)");
}

}  // namespace peercore::storage
