#pragma once

#include <array>
#include <cstddef>
#include <cstdint>

#include "peercore/bandwidth/shared_limit.hpp"
#include "peercore/crypto/link_identity.hpp"
#include "peercore/crypto/secret.hpp"
#include "peercore/link/byte_queue.hpp"
#include "peercore/link/incoming_lane.hpp"
#include "peercore/link/payload_codec.hpp"
#include "peercore/link/record.hpp"
#include "peercore/link/settings.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// The handshake's feature bit for the lanes of all priorities, compressed frames and timed pongs.
inline constexpr std::uint32_t kBandwidthFeature = 1;
/// The node responds to offers of a direct link.
inline constexpr std::uint32_t kPunchFeature = 2;
/// A node announces all of these, and rejects a peer that lacks one.
inline constexpr std::uint32_t kFeatures = kBandwidthFeature | kPunchFeature;

/// Totals over a node's links; monotonic.
struct Counters {
  std::uint64_t links_opened = 0;
  std::uint64_t handshakes_failed = 0;
  std::uint64_t violations = 0;  ///< links ended because the peer broke the wire format
  std::array<std::uint64_t, kViolations> violations_by_kind{};
  std::uint64_t validated = 0;     ///< keep-alive pings that got a response
  std::uint64_t peers_silent = 0;  ///< keep-alive pings that timed out
  std::uint64_t restarts_seen = 0;
  std::uint64_t messages_sent = 0;  ///< taken by `Session::send`
  std::uint64_t messages_received = 0;
  std::uint64_t bytes_sent = 0;  ///< on the wire
  std::uint64_t bytes_received = 0;
  std::uint64_t records_sent = 0;
  std::uint64_t records_received = 0;
  std::uint64_t rekeys = 0;
};

/// What a node's links and sessions share: identity, settings and buffer pools, so that an idle link needs little
/// memory and a busy one does not allocate. Not thread-safe. Outlives the links and sessions.
class Context {
 public:
  /// `identity`, `verifier` and `tail_allocator` outlive this. `settings` must be valid.
  Context(const crypto::LinkIdentity& identity, crypto::IdentityVerifier& verifier, const Settings& settings,
          TailAllocator* tail_allocator = nullptr)
      : identity_(identity),
        verifier_(verifier),
        settings_(settings),
        unfinished_(settings.max_unfinished_bytes),
        tail_allocator_(tail_allocator) {
    limit_.pacer().set_rate(settings.max_bandwidth, Seconds::min());
  }
  Context(const Context&) = delete;
  Context& operator=(const Context&) = delete;
  ~Context() { crypto::wipe(opened_.data(), opened_.size()); }

  [[nodiscard]] const Settings& settings() const noexcept { return settings_; }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }
  [[nodiscard]] BlockPool& blocks() noexcept { return blocks_; }
  /// `Settings::max_bandwidth`. The owner serves it.
  [[nodiscard]] bandwidth::SharedLimit& limit() noexcept { return limit_; }
  /// Held for messages and records, pooled memory included.
  [[nodiscard]] std::size_t memory_bytes() const noexcept {
    return blocks_.memory_bytes() + buffers_.memory_bytes() + unfinished_.used();
  }

 private:
  friend class Link;
  friend class Session;
  friend class Shaper;

  const crypto::LinkIdentity& identity_;
  crypto::IdentityVerifier& verifier_;
  const Settings settings_;
  Counters counters_;
  BlockPool blocks_;
  OutputBuffers buffers_;
  PayloadCodec codec_;
  bandwidth::SharedLimit limit_;
  Budget unfinished_;
  std::size_t unpacked_ = 0;  ///< bytes decompressed since each link's last output
  TailAllocator* const tail_allocator_;
  std::array<char, kMaxPlaintext> opened_;  ///< the plaintext of the current record
};

}  // namespace peercore::link
