#pragma once

#include <openssl/x509.h>

#include <memory>
#include <string>

#include "peercore/base/result.hpp"

namespace peercore::net {

/// The system's trusted CAs, loaded once (milliseconds and 2 MB) from SSL_CERT_FILE and SSL_CERT_DIR, OpenSSL's
/// defaults, or the usual distributions' bundles: a bundled OpenSSL knows only its build machine's paths. Thread-safe.
/// The pointer is borrowed. Errc::tls_failed when memory runs out.
[[nodiscard]] Result<X509_STORE*> system_authorities();

/// The CAs of a PEM file. Parsing a large bundle takes longer than a handshake, so callers share one store while the
/// file is unchanged, and must not modify it. A store is kept while a caller holds it, or until another file is asked
/// for. Thread-safe. Null if the file cannot be loaded, with the reason in OpenSSL's error queue.
[[nodiscard]] std::shared_ptr<X509_STORE> file_authorities(const std::string& path);

}  // namespace peercore::net
