#pragma once

namespace peercore::storage::testing {

inline constexpr const char* kNowText = "2027-01-15 08:00:00+00:00";

/// The statements by which v1.2 makes its tables.
inline constexpr const char* kV12Schema = R"sql(
CREATE TABLE messages (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT UNIQUE NOT NULL, sender_id TEXT NOT NULL,
  recipient_id TEXT NOT NULL, message_type TEXT NOT NULL, payload TEXT NOT NULL, priority INTEGER DEFAULT 5,
  created_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, expires_at TIMESTAMP, status TEXT DEFAULT 'pending',
  retry_count INTEGER DEFAULT 0, max_retries INTEGER DEFAULT 5, next_retry_at TIMESTAMP, delivered_at TIMESTAMP,
  error_message TEXT);
CREATE TABLE peers (peer_id TEXT PRIMARY KEY, status TEXT DEFAULT 'offline', last_seen TIMESTAMP,
  last_heartbeat TIMESTAMP, endpoint TEXT, metadata TEXT);
CREATE TABLE delivery_attempts (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT NOT NULL,
  attempted_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, success BOOLEAN, error_message TEXT,
  FOREIGN KEY (message_id) REFERENCES messages(message_id));
CREATE INDEX idx_recipient_status ON messages(recipient_id, status);
CREATE INDEX idx_next_retry ON messages(next_retry_at, status);
CREATE INDEX idx_expires ON messages(expires_at);
)sql";

}  // namespace peercore::storage::testing
