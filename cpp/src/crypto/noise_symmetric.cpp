#include "peercore/crypto/noise_symmetric.hpp"

#include <algorithm>

#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/hmac.hpp"

namespace peercore::crypto {

DerivedKeys derive_keys(const Secret& chaining_key, std::string_view input) {
  Hmac hmac;
  const Secret extracted = hmac.digest(chaining_key, input);
  DerivedKeys keys;
  keys.first = hmac.digest(extracted, "\x01");
  keys.second = hmac.digest(extracted, view_of(keys.first.bytes), "\x02");
  return keys;
}

NoiseSymmetric::NoiseSymmetric(std::string_view protocol_name) {
  if (protocol_name.size() <= hash_.size()) {
    std::copy(protocol_name.begin(), protocol_name.end(), hash_.begin());
  } else {
    hash_ = sha256(protocol_name);
  }
  chaining_key_.bytes = hash_;
}

void NoiseSymmetric::mix_hash(std::string_view data) {
  std::string text(view_of(hash_));
  text += data;
  hash_ = sha256(text);
}

void NoiseSymmetric::mix_key(std::string_view input) {
  const DerivedKeys keys = derive_keys(chaining_key_, input);
  chaining_key_ = keys.first;
  key_ = keys.second;
  has_key_ = true;
  nonce_ = 0;
}

// HKDF's second output goes into the hash, and its third becomes the key.
void NoiseSymmetric::mix_key_and_hash(std::string_view input) {
  Hmac hmac;
  const Secret extracted = hmac.digest(chaining_key_, input);
  mix_key(input);
  mix_hash(view_of(key_.bytes));
  key_ = hmac.digest(extracted, view_of(key_.bytes), "\x03");
}

Result<void> NoiseSymmetric::encrypt_and_hash(std::string_view plaintext, std::string& out) {
  const std::size_t before = out.size();
  if (!has_key_) {
    out += plaintext;
  } else {
    PEERCORE_RETURN_IF_ERROR(cipher_.set_key(key_, AesGcm::Use::seal));
    out.resize(before + plaintext.size() + AesGcm::kTagBytes);
    PEERCORE_RETURN_IF_ERROR(cipher_.seal(nonce_, view_of(hash_), plaintext, out.data() + before));
    ++nonce_;
  }
  mix_hash(std::string_view(out).substr(before));
  return {};
}

Result<void> NoiseSymmetric::decrypt_and_hash(std::string_view text, std::string& out) {
  if (!has_key_) {
    out += text;
  } else {
    PEERCORE_RETURN_IF_ERROR(cipher_.set_key(key_, AesGcm::Use::open));
    const std::size_t before = out.size();
    out.resize(before + text.size());
    if (!cipher_.open(nonce_, view_of(hash_), text, out.data() + before)) {
      out.resize(before);
      return Error{Errc::link_handshake, "a handshake message does not authenticate"};
    }
    out.resize(before + text.size() - AesGcm::kTagBytes);
    ++nonce_;
  }
  mix_hash(text);
  return {};
}

}  // namespace peercore::crypto
