#include "peercore/crypto/aes_gcm.hpp"

#include <openssl/err.h>
#include <openssl/evp.h>

#include <algorithm>
#include <array>
#include <limits>
#include <new>

#include "crypto/error_queue_guard.hpp"
#include "peercore/crypto/bytes.hpp"

namespace peercore::crypto {
namespace {

constexpr std::size_t kNonceBytes = 12;
constexpr std::size_t kMaxAtOnce = std::numeric_limits<int>::max();

// Fetched once and never freed, like SHA-256.
const EVP_CIPHER* algorithm() noexcept {
  static const EVP_CIPHER* const found = [] {
    const EVP_CIPHER* fetched = EVP_CIPHER_fetch(nullptr, "AES-256-GCM", nullptr);
    return fetched != nullptr ? fetched : EVP_aes_256_gcm();
  }();
  return found;
}

std::array<std::uint8_t, kNonceBytes> nonce_bytes(std::uint64_t nonce) noexcept {
  std::array<std::uint8_t, kNonceBytes> bytes{};
  for (std::size_t at = kNonceBytes; nonce != 0; nonce >>= 8U) {
    bytes[--at] = static_cast<std::uint8_t>(nonce);
  }
  return bytes;
}

int use_number(AesGcm::Use use) noexcept { return use == AesGcm::Use::seal ? 1 : 0; }

std::uint8_t* bytes_at(char* memory) noexcept { return reinterpret_cast<std::uint8_t*>(memory); }

// `out` is null for associated data.
bool take_in(EVP_CIPHER_CTX* context, std::string_view bytes, char* out) {
  int size = 0;
  return bytes.empty() || (bytes.size() <= kMaxAtOnce && EVP_CipherUpdate(context, bytes_at(out), &size, data_of(bytes),
                                                                          static_cast<int>(bytes.size())) == 1);
}

bool begin(EVP_CIPHER_CTX* context, std::uint64_t nonce, std::string_view associated) {
  return EVP_CipherInit_ex(context, nullptr, nullptr, nullptr, nonce_bytes(nonce).data(), -1) == 1 &&
         take_in(context, associated, nullptr);
}

}  // namespace

void AesGcm::Free::operator()(EVP_CIPHER_CTX* context) const noexcept { EVP_CIPHER_CTX_free(context); }

AesGcm::AesGcm() : context_(EVP_CIPHER_CTX_new()) {
  if (context_ == nullptr) {
    throw std::bad_alloc();
  }
}

Result<void> AesGcm::set_key(const Secret& key, Use use) {
  const ErrorQueueGuard errors;
  // Passing the cipher again would rebuild the context.
  const EVP_CIPHER* const cipher = EVP_CIPHER_CTX_get0_cipher(context_.get()) == nullptr ? algorithm() : nullptr;
  if (EVP_CipherInit_ex(context_.get(), cipher, nullptr, key.bytes.data(), nullptr, use_number(use)) != 1) {
    return Error{Errc::crypto_failed, "OpenSSL does not encrypt with AES-256-GCM: its configuration may not allow it"};
  }
  return {};
}

// Here and in `open`, only a failure touches the error queue: a guard would cost every record.
Result<void> AesGcm::seal(std::uint64_t nonce, std::string_view associated, std::span<const std::string_view> plaintext,
                          char* out) {
  bool sealed = begin(context_.get(), nonce, associated);
  for (const std::string_view piece : plaintext) {
    sealed = sealed && take_in(context_.get(), piece, out);
    out += piece.size();
  }
  int size = 0;
  if (!sealed || EVP_CipherFinal_ex(context_.get(), bytes_at(out), &size) != 1 ||
      EVP_CIPHER_CTX_ctrl(context_.get(), EVP_CTRL_AEAD_GET_TAG, kTagBytes, out) != 1) {
    ERR_clear_error();
    return Error{Errc::crypto_failed, "OpenSSL failed to encrypt"};
  }
  return {};
}

bool AesGcm::open(std::uint64_t nonce, std::string_view associated, std::string_view sealed, std::span<char> head,
                  char* out) {
  if (sealed.size() < kTagBytes) {
    return false;
  }
  const std::string_view text = sealed.substr(0, sealed.size() - kTagBytes);
  std::array<char, kTagBytes> tag{};
  sealed.copy(tag.data(), kTagBytes, text.size());
  const std::string_view first = text.substr(0, head.size());
  const std::string_view rest = text.substr(first.size());
  int size = 0;
  std::uint8_t nothing = 0;
  const bool valid = begin(context_.get(), nonce, associated) && take_in(context_.get(), first, head.data()) &&
                     take_in(context_.get(), rest, out) &&
                     EVP_CIPHER_CTX_ctrl(context_.get(), EVP_CTRL_AEAD_SET_TAG, kTagBytes, tag.data()) == 1 &&
                     EVP_CipherFinal_ex(context_.get(), &nothing, &size) == 1;
  if (!valid) {
    ERR_clear_error();
    std::fill(head.begin(), head.end(), '\0');
    wipe(out, rest.size());
  }
  return valid;
}

Result<void> AesGcm::rekey(Use use) {
  // Noise takes the first 32 bytes of 32 encrypted zeros. That is the key stream, which decrypting zeros yields too, so
  // neither side has to store the key.
  const ErrorQueueGuard errors;
  static constexpr std::array<char, sizeof(Secret)> kZeros{};
  Secret next;
  if (!begin(context_.get(), std::numeric_limits<std::uint64_t>::max(), {}) ||
      !take_in(context_.get(), {kZeros.data(), kZeros.size()}, reinterpret_cast<char*>(next.bytes.data()))) {
    return Error{Errc::crypto_failed, "OpenSSL failed to rekey"};
  }
  return set_key(next, use);
}

}  // namespace peercore::crypto
