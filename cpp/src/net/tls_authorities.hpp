#pragma once

#include <openssl/x509.h>

#include "peercore/base/result.hpp"

namespace peercore::net {

/// The system's trusted CAs, loaded once (milliseconds and 2 MB) from SSL_CERT_FILE and SSL_CERT_DIR, OpenSSL's
/// defaults, or the usual distributions' bundles: a bundled OpenSSL knows only its build machine's paths. Thread-safe.
/// The pointer is borrowed. Errc::tls_failed when memory runs out.
[[nodiscard]] Result<X509_STORE*> system_authorities();

}  // namespace peercore::net
