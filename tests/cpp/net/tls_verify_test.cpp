#include "net/tls_verify.hpp"

#include <gtest/gtest.h>
#include <openssl/x509_vfy.h>

#include <fstream>
#include <optional>
#include <string>

#include "net/test_authority.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::net::testing {
namespace {

using storage::testing::TemporaryFolder;

// The judgement on an authority's own certificate, as a peer might show it, with nothing known to the judge.
class TlsVerifyTest : public ::testing::Test {
 protected:
  TemporaryFolder folder_;
  X509_STORE* store_ = X509_STORE_new();
  X509_STORE_CTX* context_ = X509_STORE_CTX_new();

  ~TlsVerifyTest() override {
    X509_STORE_CTX_free(context_);
    X509_STORE_free(store_);
  }
  std::optional<Error> judge(const TestAuthority& authority, const TlsOptions& options) {
    X509_STORE_CTX_init(context_, store_, authority.certificate(), nullptr);
    return verify_chain(context_, options, "somebody");
  }
};

TEST_F(TlsVerifyTest, ASelfSignedCertificateIsOfAnUnknownAuthority) {
  const TestAuthority authority(folder_.path().string(), "self");
  const auto error = judge(authority, {});
  ASSERT_TRUE(error);
  EXPECT_EQ(error->code, Errc::tls_certificate);
  EXPECT_EQ(error->detail,
            "the certificate of somebody is not trusted: it was issued by an unknown authority (/CN=self)");
}

TEST_F(TlsVerifyTest, ATrustedOneIsTrusted) {
  const TestAuthority authority(folder_.path().string(), "self");
  X509_STORE_add_cert(store_, authority.certificate());
  EXPECT_FALSE(judge(authority, {}));
  EXPECT_EQ(X509_STORE_CTX_get_error(context_), X509_V_OK);
}

TEST_F(TlsVerifyTest, ARefusedPinIsAnErrorForOpenSslToo) {
  const TestAuthority authority(folder_.path().string(), "self");
  TlsOptions options;
  options.verify = false;
  EXPECT_FALSE(judge(authority, options));
  options.spki_pins = {CertificateDigest{}};
  EXPECT_TRUE(judge(authority, options));
  EXPECT_EQ(X509_STORE_CTX_get_error(context_), X509_V_ERR_APPLICATION_VERIFICATION);
}

TEST_F(TlsVerifyTest, WhatAPeerCallsItselfCannotSpoilALog) {
  const TestAuthority authority(folder_.path().string(), "a\x1b[31m b");
  const auto error = judge(authority, {});
  ASSERT_TRUE(error);
  EXPECT_EQ(error->detail.find('\x1b'), std::string::npos);
}

TEST_F(TlsVerifyTest, DigestsDiffer) {
  const TestAuthority authority(folder_.path().string(), "self");
  EXPECT_NE(certificate_digest(authority.certificate()), public_key_digest(authority.certificate()));
}

}  // namespace
}  // namespace peercore::net::testing
