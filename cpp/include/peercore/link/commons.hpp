#pragma once

#include <array>
#include <cstddef>
#include <cstdint>

#include "peercore/crypto/link_identity.hpp"
#include "peercore/crypto/secret.hpp"
#include "peercore/link/byte_queue.hpp"
#include "peercore/link/incoming_lane.hpp"
#include "peercore/link/payload_codec.hpp"
#include "peercore/link/record.hpp"
#include "peercore/link/settings.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// Of the handshake's feature list, for `crypto::LinkIdentity::create`. Version 1 has no options yet.
inline constexpr std::uint32_t kFeatures = 0;

/// What the links of a node have done, all together. Only grows.
struct Counters {
  std::uint64_t links_opened = 0;
  std::uint64_t handshakes_failed = 0;
  std::uint64_t violations = 0;  ///< links ended because the peer broke the wire format
  std::array<std::uint64_t, kViolations> violations_by_kind{};
  std::uint64_t validated = 0;     ///< times that a peer answered the ping after `Settings::keep_alive` of silence
  std::uint64_t peers_silent = 0;  ///< and that it did not
  std::uint64_t restarts_seen = 0;
  std::uint64_t messages_sent = 0;  ///< taken by `Session::send`
  std::uint64_t messages_received = 0;
  std::uint64_t bytes_sent = 0;  ///< on the wire
  std::uint64_t bytes_received = 0;
  std::uint64_t records_sent = 0;
  std::uint64_t records_received = 0;
  std::uint64_t rekeys = 0;
};

/// What all links and sessions of one node share: who the node is, the settings, working memory. Because of that memory
/// an idle link needs little, and a busy one does not allocate.
///
/// Not thread-safe: one for each thread that has links. Outlives them and the sessions.
class Commons {
 public:
  /// `identity`, `verifier` and `landing` outlive this. `settings` are valid ones.
  Commons(const crypto::LinkIdentity& identity, crypto::IdentityVerifier& verifier, const Settings& settings,
          Landing* landing = nullptr)
      : identity_(identity),
        verifier_(verifier),
        settings_(settings),
        unfinished_(settings.max_unfinished_bytes),
        landing_(landing) {}
  Commons(const Commons&) = delete;
  Commons& operator=(const Commons&) = delete;
  ~Commons() { crypto::wipe(opened_.data(), opened_.size()); }

  [[nodiscard]] const Settings& settings() const noexcept { return settings_; }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }
  [[nodiscard]] BlockPool& blocks() noexcept { return blocks_; }
  /// Held for messages and records, pooled memory included.
  [[nodiscard]] std::size_t memory_bytes() const noexcept {
    return blocks_.memory_bytes() + buffers_.memory_bytes() + unfinished_.used();
  }

 private:
  friend class Link;
  friend class Session;

  const crypto::LinkIdentity& identity_;
  crypto::IdentityVerifier& verifier_;
  const Settings settings_;
  Counters counters_;
  BlockPool blocks_;
  OutputBuffers buffers_;
  PayloadCodec codec_;
  Budget unfinished_;
  std::size_t unpacked_ = 0;  ///< what the links have unpacked, each since its last output
  Landing* const landing_;
  std::array<char, kMaxPlaintext> opened_;  ///< the record that a link is reading just now
};

}  // namespace peercore::link
