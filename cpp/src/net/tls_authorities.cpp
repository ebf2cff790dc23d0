#include "net/tls_authorities.hpp"

#include <openssl/err.h>
#include <openssl/x509_vfy.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cstdlib>
#include <filesystem>
#include <map>
#include <memory>
#include <optional>
#include <system_error>
#include <tuple>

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

Store load_file(const std::string& path) {
  Store store(X509_STORE_new());
  return store != nullptr && X509_STORE_load_file(store.get(), path.c_str()) == 1 ? std::move(store) : nullptr;
}

// Changes when a file is rewritten or replaced: device, inode, size, and the times of the last change and write.
using FileVersion = std::tuple<dev_t, ino_t, off_t, time_t, std::filesystem::file_time_type>;

// Nothing for a missing file, or for a pipe or device, which may give other bytes each time.
std::optional<FileVersion> version_of(const std::string& path) {
  // The fields of `stat` with fractions of a second have no portable name.
  std::error_code error;
  const auto written_at = std::filesystem::last_write_time(path, error);
  struct stat status{};
  if (error || ::stat(path.c_str(), &status) != 0 || !S_ISREG(status.st_mode)) {
    return std::nullopt;
  }
  return FileVersion{status.st_dev, status.st_ino, status.st_size, status.st_ctime, written_at};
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

std::shared_ptr<X509_STORE> file_authorities(const std::string& path) {
  struct Loaded {
    Mutex mutex;
    std::map<FileVersion, std::weak_ptr<X509_STORE>> stores PEERCORE_GUARDED_BY(mutex);
    // For an application that unregisters each peer before it registers the next.
    std::shared_ptr<X509_STORE> latest PEERCORE_GUARDED_BY(mutex);
  };
  // Never destroyed, because the destruction order at exit is unspecified.
  static Loaded* const loaded = new Loaded;
  // The version is read first. If the file changes during the load, the store has a version that nobody asks for again.
  const std::optional<FileVersion> version = version_of(path);
  if (!version) {
    return load_file(path);
  }
  const MutexLock lock(loaded->mutex);
  std::shared_ptr<X509_STORE> store = loaded->stores[*version].lock();
  if (store == nullptr) {
    std::erase_if(loaded->stores, [](const auto& entry) { return entry.second.expired(); });
    store = load_file(path);
    loaded->stores[*version] = store;
  }
  loaded->latest = store;
  return store;
}

}  // namespace peercore::net
