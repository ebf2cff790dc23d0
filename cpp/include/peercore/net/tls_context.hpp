#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/mutex.hpp"
#include "peercore/base/result.hpp"

// OpenSSL's own types, without its headers.
struct ssl_ctx_st;
struct ssl_session_st;
struct ssl_st;
struct x509_store_st;

namespace peercore::net {

using CertificateDigest = std::array<std::uint8_t, 32>;  ///< SHA-256

/// The digest of a certificate's SubjectPublicKeyInfo, as in `TlsOptions::spki_pins`. Nothing if `der` is none.
[[nodiscard]] std::optional<CertificateDigest> public_key_digest(std::string_view der);

/// A client's settings. All paths are PEM files.
struct TlsOptions {
  /// Verify validity, name and issuer. If false, only `spki_pins` and `fingerprint` are checked.
  bool verify = true;
  /// The trusted CAs; empty: the system's (SSL_CERT_FILE and SSL_CERT_DIR, OpenSSL's defaults, or the distribution's).
  std::string ca_file;
  /// The client certificate chain and its unencrypted key (empty: in the same file).
  std::string client_cert;
  std::string client_key;
  /// One certificate of the verified chain (RFC 7469 section 2.6), or with `verify` off the peer's own, has to have
  /// one of these SHA-256 digests of its SubjectPublicKeyInfo. Empty: any.
  std::vector<CertificateDigest> spki_pins;
  /// SHA-256 of the peer's certificate in DER, as aiohttp's `ssl.Fingerprint` has it.
  std::optional<CertificateDigest> fingerprint;
  /// Protocols offered by ALPN (RFC 7301).
  std::vector<std::string> alpn = {"http/1.1"};

  friend bool operator==(const TlsOptions&, const TlsOptions&) = default;
};

/// A server's settings. All paths are PEM files.
struct TlsServerOptions {
  std::string certificate;  ///< with its chain; empty: an ephemeral self-signed certificate
  std::string key;          ///< empty: in the same file
  /// Requires a client certificate from one of these CAs; empty: none is requested.
  std::string client_ca;
  std::vector<std::string> alpn = {"http/1.1"};
};

/// TLS 1.2 and 1.3 settings and a client's session cache, shared by connections. Contexts with the same CAs share
/// those certificates, but never a session, which would skip the other's checks. Thread-safe; the cache's lock is
/// taken last.
class TlsContext {
 public:
  /// Errc::invalid_config: a missing or non-PEM file, or a key that does not match its certificate.
  [[nodiscard]] static Result<std::shared_ptr<TlsContext>> client(const TlsOptions& options = {});
  [[nodiscard]] static Result<std::shared_ptr<TlsContext>> server(const TlsServerOptions& options);
  TlsContext(const TlsContext&) = delete;
  TlsContext& operator=(const TlsContext&) = delete;
  ~TlsContext();

  [[nodiscard]] bool is_server() const noexcept { return is_server_; }
  [[nodiscard]] const TlsOptions& options() const noexcept { return options_; }
  [[nodiscard]] ssl_ctx_st* native() const noexcept { return context_.get(); }

  /// The session cache's limits.
  static constexpr std::size_t kSessionsPerPeer = 4;
  static constexpr std::size_t kSessionPeers = 1024;
  /// Caches a reference to the session, evicting the oldest when full.
  void keep_session(const std::string& peer, ssl_session_st* session) PEERCORE_EXCLUDES(mutex_);
  /// Gives `connection` a session of `peer` to resume, if there is one. One of TLS 1.3 is used once (RFC 8446 C.4).
  void offer_session(const std::string& peer, ssl_st* connection) PEERCORE_EXCLUDES(mutex_);
  [[nodiscard]] std::size_t session_count() const PEERCORE_EXCLUDES(mutex_);

 private:
  struct FreeContext {
    void operator()(ssl_ctx_st* context) const noexcept;
  };
  struct FreeSession {
    void operator()(ssl_session_st* session) const noexcept;
  };
  using Session = std::unique_ptr<ssl_session_st, FreeSession>;
  struct PeerSessions {
    std::string peer;
    std::vector<Session> sessions;  ///< oldest first
  };

  TlsContext(ssl_ctx_st* context, bool is_server, TlsOptions options)
      : context_(context), is_server_(is_server), options_(std::move(options)) {}
  [[nodiscard]] static Result<std::shared_ptr<TlsContext>> make(bool is_server, TlsOptions options);
  /// Trusts the CAs in `file`, or the system's if it is empty.
  [[nodiscard]] Result<void> use_authorities(const std::string& file);
  [[nodiscard]] PeerSessions* find_peer(const std::string& peer) PEERCORE_REQUIRES(mutex_);

  std::unique_ptr<ssl_ctx_st, FreeContext> context_;
  std::shared_ptr<x509_store_st> file_authorities_;  ///< held so that later contexts can share it
  bool is_server_;
  TlsOptions options_;
  std::string alpn_wire_;  ///< in wire format: length-prefixed names
  mutable Mutex mutex_;
  std::vector<PeerSessions> sessions_ PEERCORE_GUARDED_BY(mutex_);  ///< most recently used last
};

}  // namespace peercore::net
