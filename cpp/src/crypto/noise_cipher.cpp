#include "peercore/crypto/noise_cipher.hpp"

namespace peercore::crypto {

Result<NoiseCipher> NoiseCipher::create(const Secret& key, AesGcm::Use use, std::uint64_t count) {
  AesGcm cipher;
  PEERCORE_RETURN_IF_ERROR(cipher.set_key(key, use));
  return NoiseCipher(std::move(cipher), use, count);
}

Result<void> NoiseCipher::seal(std::span<const std::string_view> plaintext, char* out) {
  if (count_ == kLastCount) {
    return Error{Errc::link_protocol, "nonces exhausted: reconnect the link"};
  }
  Result<void> sealed = cipher_.seal(count_, {}, plaintext, out);
  count_ += sealed ? 1 : 0;
  return sealed;
}

Result<void> NoiseCipher::seal(std::string_view plaintext, std::string& out) {
  const std::size_t before = out.size();
  out.resize(before + plaintext.size() + kTagBytes);
  Result<void> sealed = seal(plaintext, out.data() + before);
  if (!sealed) {
    out.resize(before);
  }
  return sealed;
}

Result<std::size_t> NoiseCipher::open(std::string_view sealed, std::span<char> head, char* out) {
  if (count_ == kLastCount) {
    return Error{Errc::link_protocol, "nonces exhausted: reconnect the link"};
  }
  if (!cipher_.open(count_, {}, sealed, head, out)) {
    return Error{Errc::link_protocol, "a record does not authenticate"};
  }
  ++count_;
  return sealed.size() - kTagBytes;
}

Result<void> NoiseCipher::rekey() { return cipher_.rekey(use_); }

}  // namespace peercore::crypto
