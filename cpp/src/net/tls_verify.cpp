#include "net/tls_verify.hpp"

#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/x509_vfy.h>
#include <openssl/x509v3.h>

#include <algorithm>
#include <array>
#include <ctime>
#include <memory>

#include "peercore/base/hex.hpp"

namespace peercore::net {
namespace {

/// Names of a certificate that an error lists.
constexpr int kNamesShown = 5;

std::string date_of(const ASN1_TIME* time) {
  tm date{};
  std::array<char, 32> text{};
  if (time == nullptr || ASN1_TIME_to_tm(time, &date) != 1) {
    return "an unreadable date";
  }
  const std::size_t size = std::strftime(text.data(), text.size(), "%Y-%m-%d %H:%M:%S UTC", &date);
  return {text.data(), size};
}

// Certificate text is untrusted: truncate it and replace control characters.
std::string printable(const unsigned char* bytes, int size) {
  std::string text(reinterpret_cast<const char*>(bytes), static_cast<std::size_t>(std::clamp(size, 0, 100)));
  std::replace_if(text.begin(), text.end(), [](char c) { return c < ' ' || c > '~'; }, '?');
  return text;
}

std::string name_text(const X509_NAME* name) {
  char* const line = X509_NAME_oneline(name, nullptr, 0);
  if (line == nullptr) {
    return "no name";
  }
  const std::string text = line;
  OPENSSL_free(line);
  return printable(reinterpret_cast<const unsigned char*>(text.data()), static_cast<int>(std::min(text.size(), 100UL)));
}

std::string names_of(const X509* certificate) {
  struct FreeNames {
    void operator()(GENERAL_NAMES* names) const noexcept { GENERAL_NAMES_free(names); }
  };
  const std::unique_ptr<GENERAL_NAMES, FreeNames> names(
      static_cast<GENERAL_NAMES*>(X509_get_ext_d2i(certificate, NID_subject_alt_name, nullptr, nullptr)));
  std::string text;
  const int count = names == nullptr ? 0 : sk_GENERAL_NAME_num(names.get());
  for (int i = 0; i < std::min(count, kNamesShown); ++i) {
    const GENERAL_NAME* const name = sk_GENERAL_NAME_value(names.get(), i);
    text += text.empty() ? "" : ", ";
    if (name->type == GEN_DNS) {
      text += printable(ASN1_STRING_get0_data(name->d.dNSName), ASN1_STRING_length(name->d.dNSName));
    } else {
      text += name->type == GEN_IPADD ? "an IP address" : "a name of another kind";
    }
  }
  return text.empty() ? "no name" : text + (count > kNamesShown ? ", ..." : "");
}

std::string reason_for(int code, X509* certificate, const std::string& name) {
  switch (code) {
    case X509_V_ERR_CERT_HAS_EXPIRED:
      return "it has expired on " + date_of(X509_get0_notAfter(certificate));
    case X509_V_ERR_CERT_NOT_YET_VALID:
      return "it is not valid before " + date_of(X509_get0_notBefore(certificate));
    case X509_V_ERR_HOSTNAME_MISMATCH:
    case X509_V_ERR_IP_ADDRESS_MISMATCH:
      return "it is not for " + name + " but for " + names_of(certificate);
    case X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT:
    case X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN:
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT:
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY:
    case X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE:
      return "it was issued by an unknown authority (" + name_text(X509_get_issuer_name(certificate)) + ")";
    default:
      return X509_verify_cert_error_string(code);
  }
}

Error refused(const std::string& name, const std::string& reason) {
  return {Errc::tls_certificate, "the certificate of " + name + " is not trusted: " + reason};
}

bool is_pinned(X509* certificate, const TlsOptions& options) {
  const auto digest = public_key_digest(certificate);
  return digest && std::find(options.spki_pins.begin(), options.spki_pins.end(), *digest) != options.spki_pins.end();
}

// With verification any certificate of the chain that was built may be the pinned one; without, the chain is only what
// the peer sent, which proves nothing beyond its own certificate.
bool has_pinned_key(X509_STORE_CTX* store, const TlsOptions& options) {
  const STACK_OF(X509)* const chain = options.verify ? X509_STORE_CTX_get0_chain(store) : nullptr;
  if (chain == nullptr) {
    return is_pinned(X509_STORE_CTX_get0_cert(store), options);
  }
  for (int i = 0; i < sk_X509_num(chain); ++i) {
    if (is_pinned(sk_X509_value(chain, i), options)) {
      return true;
    }
  }
  return false;
}

std::string digest_text(const std::optional<CertificateDigest>& digest) {
  return digest ? to_hex({reinterpret_cast<const char*>(digest->data()), digest->size()}) : "unreadable";
}

}  // namespace

std::optional<CertificateDigest> certificate_digest(X509* certificate) {
  CertificateDigest digest{};
  return X509_digest(certificate, EVP_sha256(), digest.data(), nullptr) == 1 ? std::optional(digest) : std::nullopt;
}

std::optional<CertificateDigest> public_key_digest(X509* certificate) {
  unsigned char* der = nullptr;
  const int size = i2d_X509_PUBKEY(X509_get_X509_PUBKEY(certificate), &der);
  if (size <= 0) {
    return std::nullopt;
  }
  CertificateDigest digest{};
  const int made = EVP_Digest(der, static_cast<std::size_t>(size), digest.data(), nullptr, EVP_sha256(), nullptr);
  OPENSSL_free(der);
  return made == 1 ? std::optional(digest) : std::nullopt;
}

std::optional<CertificateDigest> public_key_digest(std::string_view der) {
  const auto* at = reinterpret_cast<const unsigned char*>(der.data());
  const std::unique_ptr<X509, decltype(&X509_free)> certificate(d2i_X509(nullptr, &at, static_cast<long>(der.size())),
                                                                &X509_free);
  ERR_clear_error();
  return certificate == nullptr ? std::nullopt : public_key_digest(certificate.get());
}

std::optional<Error> verify_chain(X509_STORE_CTX* store, const TlsOptions& options, const std::string& name) {
  X509* const leaf = X509_STORE_CTX_get0_cert(store);
  if (leaf == nullptr) {
    return refused(name, "there is none");
  }
  if (options.verify && X509_verify_cert(store) != 1) {
    X509* const culprit = X509_STORE_CTX_get_current_cert(store);
    return refused(name, reason_for(X509_STORE_CTX_get_error(store), culprit != nullptr ? culprit : leaf, name));
  }
  X509_STORE_CTX_set_error(store, X509_V_ERR_APPLICATION_VERIFICATION);
  if (!options.spki_pins.empty() && !has_pinned_key(store, options)) {
    return refused(name,
                   "its public key is not a pinned one; SHA-256 of it is " + digest_text(public_key_digest(leaf)));
  }
  if (options.fingerprint && certificate_digest(leaf) != options.fingerprint) {
    return refused(
        name, "it does not have the fingerprint asked for; its SHA-256 is " + digest_text(certificate_digest(leaf)));
  }
  X509_STORE_CTX_set_error(store, X509_V_OK);
  return std::nullopt;
}

}  // namespace peercore::net
