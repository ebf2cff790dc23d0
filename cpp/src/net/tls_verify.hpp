#pragma once

#include <openssl/x509.h>

#include <optional>
#include <string>

#include "peercore/net/tls_context.hpp"

namespace peercore::net {

/// Verifies the peer's chain for `name` during the handshake. Returns nullopt if it is trusted, else
/// Errc::tls_certificate with the reason, and sets the alert in `store`.
[[nodiscard]] std::optional<Error> verify_chain(X509_STORE_CTX* store, const TlsOptions& options,
                                                const std::string& name);

/// SHA-256 of a certificate in DER; of its SubjectPublicKeyInfo.
[[nodiscard]] std::optional<CertificateDigest> certificate_digest(X509* certificate);
[[nodiscard]] std::optional<CertificateDigest> public_key_digest(X509* certificate);

}  // namespace peercore::net
