#include "net/test_authority.hpp"

#include <gtest/gtest.h>
#include <openssl/ec.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>

#include <cstdio>
#include <utility>

#include "net/tls_verify.hpp"

namespace peercore::net::testing {
namespace {

constexpr long kDay = 24L * 60 * 60;

void add_extension(X509* certificate, X509* issuer, int kind, const std::string& value) {
  X509V3_CTX context{};
  X509V3_set_ctx(&context, issuer, certificate, nullptr, nullptr, 0);
  X509_EXTENSION* const extension = X509V3_EXT_conf_nid(nullptr, &context, kind, value.c_str());
  EXPECT_NE(extension, nullptr) << value;
  EXPECT_EQ(X509_add_ext(certificate, extension, -1), 1);
  X509_EXTENSION_free(extension);
}

Certificate blank(EVP_PKEY* key, const std::string& name, const CertificateSpec& spec) {
  static long serial = 1;
  Certificate certificate(X509_new());
  X509* const it = certificate.get();
  X509_set_version(it, X509_VERSION_3);
  ASN1_INTEGER_set(X509_get_serialNumber(it), ++serial);
  X509_gmtime_adj(X509_getm_notBefore(it), spec.valid_from_days * kDay);
  X509_gmtime_adj(X509_getm_notAfter(it), spec.valid_to_days * kDay);
  X509_set_pubkey(it, key);
  X509_NAME* const subject = X509_NAME_new();
  X509_NAME_add_entry_by_txt(subject, "CN", MBSTRING_ASC, reinterpret_cast<const unsigned char*>(name.c_str()), -1, -1,
                             0);
  X509_set_subject_name(it, subject);
  X509_NAME_free(subject);
  return certificate;
}

FILE* open_to_write(const std::string& path) {
  FILE* const file = std::fopen(path.c_str(), "wb");
  EXPECT_NE(file, nullptr) << path;
  return file;
}

Identity save(const std::string& path, EVP_PKEY* key, X509* certificate, X509* issuer) {
  Identity identity{path + ".pem", path + ".key", {}, {}};
  FILE* file = open_to_write(identity.key);
  EXPECT_EQ(PEM_write_PrivateKey(file, key, nullptr, nullptr, 0, nullptr, nullptr), 1);
  std::fclose(file);
  file = open_to_write(identity.certificate);
  EXPECT_EQ(PEM_write_X509(file, certificate), 1);
  if (issuer != nullptr) {
    EXPECT_EQ(PEM_write_X509(file, issuer), 1);
  }
  std::fclose(file);
  identity.fingerprint = certificate_digest(certificate).value();
  identity.public_key = public_key_digest(certificate).value();
  return identity;
}

}  // namespace

TestAuthority::TestAuthority(std::string folder, const std::string& name)
    : folder_(std::move(folder)), key_(EVP_EC_gen("P-256")), certificate_(blank(key_.get(), name, {})) {
  X509* const it = certificate_.get();
  X509_set_issuer_name(it, X509_get_subject_name(it));
  add_extension(it, it, NID_basic_constraints, "critical,CA:TRUE");
  add_extension(it, it, NID_subject_key_identifier, "hash");
  EXPECT_GT(X509_sign(it, key_.get(), EVP_sha256()), 0);
  own_ = save(folder_ + "/" + name, key_.get(), it, nullptr);
}

Identity TestAuthority::issue(const std::string& file, const CertificateSpec& spec) const {
  const Key key(EVP_EC_gen("P-256"));
  const Certificate certificate = blank(key.get(), file, spec);
  X509_set_issuer_name(certificate.get(), X509_get_subject_name(certificate_.get()));
  if (!spec.names.empty()) {
    add_extension(certificate.get(), certificate_.get(), NID_subject_alt_name, spec.names);
  }
  add_extension(certificate.get(), certificate_.get(), NID_authority_key_identifier, "keyid");
  EXPECT_GT(X509_sign(certificate.get(), key_.get(), EVP_sha256()), 0);
  return save(folder_ + "/" + file, key.get(), certificate.get(), certificate_.get());
}

}  // namespace peercore::net::testing
