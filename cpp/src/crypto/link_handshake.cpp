#include "peercore/crypto/link_handshake.hpp"

#include <algorithm>
#include <array>
#include <utility>

namespace peercore::crypto {
namespace {

constexpr std::size_t kKey = sizeof(DhPublicKey);
constexpr std::size_t kSealedKey = kKey + AesGcm::kTagBytes;
constexpr std::size_t kMinIdentityBytes = IdentityVerifier::kFixedBytes + AesGcm::kTagBytes;

struct Bounds {
  std::size_t min;
  std::size_t max;
};
constexpr Bounds around_identity(std::size_t keys) noexcept {
  return {keys + kMinIdentityBytes, keys + kMinIdentityBytes + IdentityVerifier::kMaxExtension};
}
// Sizes of the three messages.
constexpr std::array<Bounds, 3> kBounds = {
    {{kKey, kKey}, around_identity(kKey + kSealedKey), around_identity(kSealedKey)}};
// With a network key, a tag follows the first message's key.
constexpr Bounds kKeyedFirst{kSealedKey, kSealedKey};

}  // namespace

LinkHandshake::LinkHandshake(const LinkIdentity& own, IdentityVerifier& verifier, Options options)
    : own_(own),
      verifier_(verifier),
      role_(options.role),
      wanted_(std::move(options.peer_id)),
      noise_(options.role, own.static_key(), options.prologue, std::move(options.ephemeral), own.network_key()) {}

Result<void> LinkHandshake::start(std::string& out) {
  return role_ == Role::initiator ? write({}, out) : Result<void>();
}

Result<std::size_t> LinkHandshake::receive(std::string_view bytes, std::string& out) {
  if (failure_) {
    return *failure_;
  }
  const std::size_t before = out.size();
  Result<std::size_t> taken = take_bytes(bytes, out);
  if (!taken) {
    failure_ = taken.error();
    out.resize(before);
  }
  return taken;
}

Result<std::size_t> LinkHandshake::take_bytes(std::string_view bytes, std::string& out) {
  std::size_t taken = 0;
  while (!finished_ && taken < bytes.size()) {
    const std::string_view part = bytes.substr(taken, needed_ - partial_.size());
    partial_ += part;
    taken += part.size();
    if (partial_.size() < needed_) {
      break;
    }
    std::size_t next = kLengthBytes;
    if (needed_ == kLengthBytes) {
      const Result<std::size_t> announced = announced_bytes();
      if (!announced) {
        return announced;
      }
      next = announced.value();
    } else if (Result<void> done = on_message(partial_, out); !done) {
      return done.error();
    }
    partial_.clear();
    needed_ = next;
  }
  return taken;
}

Result<std::size_t> LinkHandshake::announced_bytes() const {
  const std::size_t size =
      std::size_t{static_cast<std::uint8_t>(partial_[0])} << 8U | static_cast<std::uint8_t>(partial_[1]);
  const bool keyed = noise_.messages() == 0 && own_.network_key();
  const Bounds bounds = keyed ? kKeyedFirst : kBounds.at(static_cast<std::size_t>(noise_.messages()));
  if (size < bounds.min || size > bounds.max) {
    return Error{Errc::link_handshake, "not a peercore handshake: got a message of " + std::to_string(size) +
                                           " bytes, expected " + std::to_string(bounds.min) + " to " +
                                           std::to_string(bounds.max)};
  }
  return size;
}

Result<void> LinkHandshake::on_message(std::string_view message, std::string& out) {
  std::string payload;
  Result<void> done = noise_.read_message(message, payload);
  if (done && noise_.remote_static_key()) {
    done = check_peer(payload);
  }
  if (done && noise_.next_is_write()) {
    done = write(own_.payload(), out);
  }
  return done && noise_.finished() ? finish() : done;
}

Result<void> LinkHandshake::write(std::string_view payload, std::string& out) {
  const std::size_t at = out.size();
  out.append(kLengthBytes, '\0');
  Result<void> written = noise_.write_message(payload, out);
  const std::size_t size = out.size() - at - kLengthBytes;
  out[at] = static_cast<char>(size >> 8U);
  out[at + 1] = static_cast<char>(size & 0xffU);
  return written;
}

Result<void> LinkHandshake::check_peer(std::string_view payload) {
  Result<RemoteIdentity> identity = verifier_.check(payload, *noise_.remote_static_key());
  if (!identity) {
    return identity.error();
  }
  remote_ = identity.value();
  const std::string peer_id = peer_id_of(remote_.public_key);
  if (remote_.public_key == own_.public_key()) {
    return Error{Errc::link_wrong_peer, peer_id + " responded: this node has reached itself"};
  }
  if (!wanted_.empty() && wanted_ != peer_id) {
    return Error{Errc::link_wrong_peer, peer_id + " responded (peer identity mismatch); expected " + wanted_};
  }
  return {};
}

Result<void> LinkHandshake::finish() {
  Result<NoiseXX::Transport> ciphers = noise_.split();
  if (!ciphers) {
    return ciphers.error();
  }
  peer_ = LinkPeer{.public_key = remote_.public_key,
                   .peer_id = peer_id_of(remote_.public_key),
                   .version = std::min(remote_.version, kLinkVersion),
                   .features = remote_.features & own_.features(),
                   .send = std::move(ciphers.value().send),
                   .receive = std::move(ciphers.value().receive)};
  finished_ = true;
  return {};
}

LinkPeer LinkHandshake::take_peer() {
  LinkPeer peer = std::move(*peer_);
  peer_.reset();
  return peer;
}

}  // namespace peercore::crypto
