#include "peercore/net/tls_context.hpp"

#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/ssl.h>
#include <openssl/x509.h>

#include <algorithm>
#include <memory>
#include <utility>

#include "net/tls_authorities.hpp"
#include "peercore/net/tls_engine.hpp"

namespace peercore::net {
namespace {

Error openssl_error(Errc code, const std::string& what) {
  const unsigned long number = ERR_peek_error();
  const char* const reason = number == 0 ? nullptr : ERR_reason_error_string(number);
  std::string text = what;
  if (number != 0 && ERR_SYSTEM_ERROR(number)) {
    text += ": " + std::system_category().message(static_cast<int>(ERR_GET_REASON(number)));
  } else if (reason != nullptr) {
    text += std::string(": ") + reason;
  }
  ERR_clear_error();
  return {code, std::move(text)};
}

Result<std::string> alpn_wire(const std::vector<std::string>& names) {
  std::string wire;
  for (const std::string& name : names) {
    if (name.empty() || name.size() > 255) {
      return Error{Errc::invalid_config, "an ALPN name has 1 to 255 bytes"};
    }
    wire += static_cast<char>(static_cast<unsigned char>(name.size()));
    wire += name;
  }
  return wire;
}

const unsigned char* bytes_of(const std::string& text) { return reinterpret_cast<const unsigned char*>(text.data()); }

int on_session(SSL* connection, SSL_SESSION* session) {
  static_cast<TlsEngine*>(SSL_get_app_data(connection))->on_session(session);
  return 0;  // the reference stays OpenSSL's
}

int on_certificate(X509_STORE_CTX* store, void* /*unused*/) {
  const auto* connection =
      static_cast<const SSL*>(X509_STORE_CTX_get_ex_data(store, SSL_get_ex_data_X509_STORE_CTX_idx()));
  return static_cast<TlsEngine*>(SSL_get_app_data(connection))->on_certificate(store) ? 1 : 0;
}

// The server's choice: its own first one that the client offers, or none at all.
int on_alpn(SSL* /*connection*/, const unsigned char** chosen, unsigned char* size, const unsigned char* offered,
            unsigned int offered_size, void* wire) {
  const std::string& own = *static_cast<const std::string*>(wire);
  unsigned char* out = nullptr;
  const int found =
      SSL_select_next_proto(&out, size, bytes_of(own), static_cast<unsigned int>(own.size()), offered, offered_size);
  *chosen = out;
  return found == OPENSSL_NPN_NEGOTIATED ? SSL_TLSEXT_ERR_OK : SSL_TLSEXT_ERR_NOACK;
}

// Without it OpenSSL would ask for a pass phrase on the terminal.
int no_pass_phrase(char* /*into*/, int /*size*/, int /*writing*/, void* /*unused*/) { return -1; }

Result<void> use_identity(SSL_CTX* context, const std::string& certificate, const std::string& key) {
  const std::string& key_file = key.empty() ? certificate : key;
  if (SSL_CTX_use_certificate_chain_file(context, certificate.c_str()) != 1) {
    return openssl_error(Errc::invalid_config, "certificate '" + certificate + "'");
  }
  if (SSL_CTX_use_PrivateKey_file(context, key_file.c_str(), SSL_FILETYPE_PEM) != 1 ||
      SSL_CTX_check_private_key(context) != 1) {
    return openssl_error(Errc::invalid_config, "key '" + key_file + "'");
  }
  return {};
}

// An ephemeral self-signed certificate.
Result<void> use_own_certificate(SSL_CTX* context) {
  constexpr long kSerial = 1;
  constexpr long kYears = 10L * 365 * 24 * 3600;
  const std::unique_ptr<EVP_PKEY, decltype(&EVP_PKEY_free)> key(EVP_EC_gen("P-256"), &EVP_PKEY_free);
  const std::unique_ptr<X509, decltype(&X509_free)> made(X509_new(), &X509_free);
  const std::unique_ptr<X509_NAME, decltype(&X509_NAME_free)> name(X509_NAME_new(), &X509_NAME_free);
  const bool ready =
      key != nullptr && name != nullptr && made != nullptr && X509_set_version(made.get(), X509_VERSION_3) == 1 &&
      ASN1_INTEGER_set(X509_get_serialNumber(made.get()), kSerial) == 1 &&
      X509_gmtime_adj(X509_getm_notBefore(made.get()), 0) != nullptr &&
      X509_gmtime_adj(X509_getm_notAfter(made.get()), kYears) != nullptr &&
      X509_NAME_add_entry_by_txt(name.get(), "CN", MBSTRING_ASC, bytes_of("peercore"), -1, -1, 0) == 1 &&
      X509_set_subject_name(made.get(), name.get()) == 1 && X509_set_issuer_name(made.get(), name.get()) == 1 &&
      X509_set_pubkey(made.get(), key.get()) == 1 && X509_sign(made.get(), key.get(), EVP_sha256()) != 0 &&
      SSL_CTX_use_certificate(context, made.get()) == 1 && SSL_CTX_use_PrivateKey(context, key.get()) == 1;
  return ready ? Result<void>() : openssl_error(Errc::tls_failed, "making a certificate");
}

SSL_CTX* new_context(bool is_server) {
  SSL_CTX* const context = SSL_CTX_new(is_server ? TLS_server_method() : TLS_client_method());
  if (context == nullptr) {
    return nullptr;
  }
  SSL_CTX_set_min_proto_version(context, TLS1_2_VERSION);
  SSL_CTX_set_options(context, SSL_OP_NO_COMPRESSION | SSL_OP_NO_RENEGOTIATION);
  // Idle connections hold no record buffers, 34 KB each.
  SSL_CTX_set_mode(context, SSL_MODE_RELEASE_BUFFERS);
  SSL_CTX_set_default_passwd_cb(context, no_pass_phrase);
  SSL_CTX_set_cert_verify_callback(context, on_certificate, nullptr);
  return context;
}

}  // namespace

void TlsContext::FreeContext::operator()(ssl_ctx_st* context) const noexcept { SSL_CTX_free(context); }
void TlsContext::FreeSession::operator()(ssl_session_st* session) const noexcept { SSL_SESSION_free(session); }

TlsContext::~TlsContext() = default;

Result<std::shared_ptr<TlsContext>> TlsContext::make(bool is_server, TlsOptions options) {
  auto wire = alpn_wire(options.alpn);
  if (!wire) {
    return wire.error();
  }
  SSL_CTX* const native = new_context(is_server);
  if (native == nullptr) {
    return openssl_error(Errc::tls_failed, "OpenSSL");
  }
  std::shared_ptr<TlsContext> context(new TlsContext(native, is_server, std::move(options)));
  context->alpn_wire_ = std::move(wire).value();
  return context;
}

Result<void> TlsContext::use_authorities(const std::string& file) {
  if (!file.empty()) {
    file_authorities_ = file_authorities(file);
    if (file_authorities_ == nullptr) {
      return openssl_error(Errc::invalid_config, "certificate authorities '" + file + "'");
    }
    SSL_CTX_set1_cert_store(native(), file_authorities_.get());
    return {};
  }
  auto store = system_authorities();
  if (!store) {
    return store.error();
  }
  SSL_CTX_set1_cert_store(native(), store.value());
  return {};
}

Result<std::shared_ptr<TlsContext>> TlsContext::client(const TlsOptions& options) {
  auto made = make(false, options);
  if (!made) {
    return made;
  }
  TlsContext& context = *made.value();
  SSL_CTX* const native = context.native();
  // Always set: on_certificate decides according to the options.
  SSL_CTX_set_verify(native, SSL_VERIFY_PEER, nullptr);
  SSL_CTX_set_session_cache_mode(native, SSL_SESS_CACHE_CLIENT | SSL_SESS_CACHE_NO_INTERNAL);
  SSL_CTX_sess_set_new_cb(native, on_session);
  const std::string& wire = context.alpn_wire_;
  if (SSL_CTX_set_alpn_protos(native, bytes_of(wire), static_cast<unsigned int>(wire.size())) != 0) {
    return openssl_error(Errc::tls_failed, "ALPN");
  }
  if (options.verify) {
    PEERCORE_RETURN_IF_ERROR(context.use_authorities(options.ca_file));
  }
  if (!options.client_cert.empty()) {
    PEERCORE_RETURN_IF_ERROR(use_identity(native, options.client_cert, options.client_key));
  }
  return made;
}

Result<std::shared_ptr<TlsContext>> TlsContext::server(const TlsServerOptions& options) {
  TlsOptions shared;
  shared.alpn = options.alpn;
  auto made = make(true, std::move(shared));
  if (!made) {
    return made;
  }
  TlsContext& context = *made.value();
  SSL_CTX* const native = context.native();
  SSL_CTX_set_alpn_select_cb(native, on_alpn, &context.alpn_wire_);
  SSL_CTX_set_session_id_context(native, reinterpret_cast<const unsigned char*>("peercore"), 8);
  PEERCORE_RETURN_IF_ERROR(options.certificate.empty() ? use_own_certificate(native)
                                                       : use_identity(native, options.certificate, options.key));
  if (!options.client_ca.empty()) {
    SSL_CTX_set_verify(native, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, nullptr);
    PEERCORE_RETURN_IF_ERROR(context.use_authorities(options.client_ca));
    SSL_CTX_set_client_CA_list(native, SSL_load_client_CA_file(options.client_ca.c_str()));
    ERR_clear_error();
  }
  return made;
}

// ---- Sessions

TlsContext::PeerSessions* TlsContext::find_peer(const std::string& peer) {
  const auto found =
      std::find_if(sessions_.begin(), sessions_.end(), [&](const auto& one) { return one.peer == peer; });
  if (found == sessions_.end()) {
    return nullptr;
  }
  std::rotate(found, found + 1, sessions_.end());
  return &sessions_.back();
}

void TlsContext::keep_session(const std::string& peer, ssl_session_st* session) {
  if (SSL_SESSION_up_ref(session) != 1) {
    return;
  }
  Session kept(session);
  const MutexLock lock(mutex_);
  PeerSessions* of_peer = find_peer(peer);
  if (of_peer == nullptr) {
    if (sessions_.size() == kSessionPeers) {
      sessions_.erase(sessions_.begin());
    }
    of_peer = &sessions_.emplace_back(PeerSessions{peer, {}});
  }
  if (of_peer->sessions.size() == kSessionsPerPeer) {
    of_peer->sessions.erase(of_peer->sessions.begin());
  }
  of_peer->sessions.push_back(std::move(kept));
}

void TlsContext::offer_session(const std::string& peer, ssl_st* connection) {
  const MutexLock lock(mutex_);
  PeerSessions* const of_peer = find_peer(peer);
  if (of_peer == nullptr) {
    return;
  }
  SSL_SESSION* const newest = of_peer->sessions.back().get();
  SSL_set_session(connection, newest);
  if (SSL_SESSION_get_protocol_version(newest) >= TLS1_3_VERSION) {
    of_peer->sessions.pop_back();
    if (of_peer->sessions.empty()) {
      sessions_.pop_back();
    }
  }
}

std::size_t TlsContext::session_count() const {
  const MutexLock lock(mutex_);
  std::size_t count = 0;
  for (const PeerSessions& one : sessions_) {
    count += one.sessions.size();
  }
  return count;
}

}  // namespace peercore::net
