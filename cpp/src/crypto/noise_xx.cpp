#include "peercore/crypto/noise_xx.hpp"

#include <algorithm>
#include <utility>

#include "peercore/crypto/bytes.hpp"

namespace peercore::crypto {
namespace {

constexpr std::size_t kKeyBytes = sizeof(DhPublicKey);

Error out_of_turn() { return {Errc::invalid_argument, "it is not this side's turn in the handshake"}; }
Error too_short() { return {Errc::link_handshake, "a handshake message is too short"}; }

// Takes `size` bytes off the front of `message`; fewer when there are no more.
std::string_view take(std::string_view& message, std::size_t size) {
  const std::string_view front = message.substr(0, size);
  message.remove_prefix(front.size());
  return front;
}

DhPublicKey key_of(std::string_view bytes) {
  DhPublicKey key{};
  std::copy_n(bytes.begin(), key.size(), key.begin());
  return key;
}

}  // namespace

NoiseXX::NoiseXX(Role role, const DhKeyPair& static_key, std::string_view prologue, std::optional<DhKeyPair> ephemeral,
                 const std::optional<Secret>& psk)
    : role_(role),
      has_psk_(psk),
      static_key_(static_key),
      ephemeral_(std::move(ephemeral)),
      symmetric_(psk ? kPskName : kName) {
  symmetric_.mix_hash(prologue);
  if (psk) {
    symmetric_.mix_key_and_hash(view_of(psk->bytes));
  }
}

bool NoiseXX::next_is_write() const noexcept {
  return step_ != kFailed && !finished() && (step_ % 2 == 0) == (role_ == Role::initiator);
}

Result<void> NoiseXX::write_message(std::string_view payload, std::string& out) {
  if (!next_is_write()) {
    return out_of_turn();
  }
  const std::size_t before = out.size();
  Result<void> written = write_parts(payload, out);
  if (written && out.size() - before > kMaxMessage) {
    written = Error{Errc::invalid_argument, "a handshake message holds at most 65535 bytes"};
  }
  step_ = written ? step_ + 1 : kFailed;
  if (!written) {
    out.resize(before);
  }
  return written;
}

Result<void> NoiseXX::read_message(std::string_view message, std::string& payload) {
  if (step_ == kFailed || finished() || next_is_write()) {
    return out_of_turn();
  }
  Result<void> read = message.size() <= kMaxMessage
                          ? read_parts(message, payload)
                          : Error{Errc::link_handshake, "a handshake message holds at most 65535 bytes"};
  step_ = read ? step_ + 1 : kFailed;
  if (!read) {
    remote_static_.reset();  // valid only if the whole message authenticates
  }
  return read;
}

Result<void> NoiseXX::write_parts(std::string_view payload, std::string& out) {
  Result<void> done = step_ < 2 ? write_ephemeral(out) : Result<void>();
  if (done && step_ == 1) {
    done = mix_ephemerals();
  }
  if (done && step_ > 0) {
    done = write_static(out);
  }
  if (done && step_ > 0) {
    done = mix_static_of(role_);
  }
  return done ? symmetric_.encrypt_and_hash(payload, out) : done;
}

Result<void> NoiseXX::read_parts(std::string_view message, std::string& payload) {
  Result<void> done = step_ < 2 ? read_ephemeral(message) : Result<void>();
  if (done && step_ == 1) {
    done = mix_ephemerals();
  }
  if (done && step_ > 0) {
    done = read_static(message);
  }
  if (done && step_ > 0) {
    done = mix_static_of(role_ == Role::initiator ? Role::responder : Role::initiator);
  }
  return done ? symmetric_.decrypt_and_hash(message, payload) : done;
}

Result<void> NoiseXX::write_ephemeral(std::string& out) {
  if (!ephemeral_) {
    Result<DhKeyPair> drawn = DhKeyPair::generate();
    if (!drawn) {
      return drawn.error();
    }
    ephemeral_ = std::move(drawn).value();
  }
  const std::string_view key = view_of(ephemeral_->public_key());
  out += key;
  mix_public_ephemeral(key);
  return {};
}

Result<void> NoiseXX::read_ephemeral(std::string_view& message) {
  const std::string_view key = take(message, kKeyBytes);
  if (key.size() < kKeyBytes) {
    return too_short();
  }
  remote_ephemeral_ = key_of(key);
  mix_public_ephemeral(key);
  return {};
}

void NoiseXX::mix_public_ephemeral(std::string_view key) {
  symmetric_.mix_hash(key);
  if (has_psk_) {
    symmetric_.mix_key(key);
  }
}

Result<void> NoiseXX::write_static(std::string& out) {
  return symmetric_.encrypt_and_hash(view_of(static_key_.public_key()), out);
}

Result<void> NoiseXX::read_static(std::string_view& message) {
  const std::string_view sealed = take(message, kKeyBytes + AesGcm::kTagBytes);
  if (sealed.size() < kKeyBytes + AesGcm::kTagBytes) {
    return too_short();
  }
  std::string key;
  PEERCORE_RETURN_IF_ERROR(symmetric_.decrypt_and_hash(sealed, key));
  remote_static_ = key_of(key);
  return {};
}

Result<void> NoiseXX::mix_ephemerals() { return mix_agreed(*ephemeral_, *remote_ephemeral_); }

Result<void> NoiseXX::mix_static_of(Role owner) {
  return owner == role_ ? mix_agreed(static_key_, *remote_ephemeral_) : mix_agreed(*ephemeral_, *remote_static_);
}

Result<void> NoiseXX::mix_agreed(const DhKeyPair& own, const DhPublicKey& other) {
  const Result<Secret> shared = own.agree(other);
  if (!shared) {
    return shared.error();
  }
  symmetric_.mix_key(view_of(shared.value().bytes));
  return {};
}

Result<NoiseXX::Transport> NoiseXX::split() const {
  if (!finished()) {
    return Error{Errc::invalid_argument, "the handshake is not finished"};
  }
  const DerivedKeys keys = symmetric_.split();
  const bool first = role_ == Role::initiator;
  Result<NoiseCipher> send = NoiseCipher::create(first ? keys.first : keys.second, AesGcm::Use::seal);
  Result<NoiseCipher> receive = NoiseCipher::create(first ? keys.second : keys.first, AesGcm::Use::open);
  if (!send || !receive) {
    return send ? receive.error() : send.error();
  }
  return Transport{std::move(send).value(), std::move(receive).value()};
}

}  // namespace peercore::crypto
