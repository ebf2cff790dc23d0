#include "net/tls_authorities.hpp"

#include <openssl/err.h>
#include <openssl/x509_vfy.h>
#include <unistd.h>

#include <cstdlib>
#include <memory>

#include "peercore/base/mutex.hpp"

namespace peercore::net {
namespace {

// Debian, Fedora, SUSE, newer Fedora, Alpine.
constexpr const char* kBundles[] = {"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt",
                                    "/etc/ssl/ca-bundle.pem", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
                                    "/etc/ssl/cert.pem"};

struct FreeStore {
  void operator()(X509_STORE* store) const noexcept { X509_STORE_free(store); }
};
using Store = std::unique_ptr<X509_STORE, FreeStore>;

bool has_default_paths() {
  return std::getenv(X509_get_default_cert_file_env()) != nullptr ||
         std::getenv(X509_get_default_cert_dir_env()) != nullptr || ::access(X509_get_default_cert_file(), R_OK) == 0 ||
         ::access(X509_get_default_cert_dir(), R_OK) == 0;
}

Store load() {
  Store store(X509_STORE_new());
  if (store == nullptr) {
    return store;
  }
  if (has_default_paths()) {
    X509_STORE_set_default_paths(store.get());
  } else {
    for (const char* bundle : kBundles) {
      if (::access(bundle, R_OK) == 0 && X509_STORE_load_file(store.get(), bundle) == 1) {
        break;
      }
    }
  }
  ERR_clear_error();  // an empty store is no error: every CA is then unknown
  return store;
}

}  // namespace

Result<X509_STORE*> system_authorities() {
  static Mutex mutex;
  static Store kept;
  const MutexLock lock(mutex);
  if (kept == nullptr) {
    kept = load();
  }
  if (kept == nullptr) {
    return Error{Errc::tls_failed, "no memory for the certificate authorities"};
  }
  return kept.get();
}

}  // namespace peercore::net
