#include "peercore/net/tls_engine.hpp"

#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include <algorithm>
#include <cstring>
#include <new>
#include <utility>

#include "net/tls_verify.hpp"
#include "peercore/net/address.hpp"

namespace peercore::net {

// OpenSSL's BIO on the engine's memory: reading takes what was fed, writing appends to the output.
struct TlsMemory {
  static int read(BIO* bio, char* into, std::size_t size, std::size_t* got) noexcept {
    TlsEngine& engine = *static_cast<TlsEngine*>(BIO_get_data(bio));
    BIO_clear_retry_flags(bio);
    const std::string_view from = engine.unread();
    if (from.empty()) {
      if (!engine.input_ended_) {
        BIO_set_retry_read(bio);
      }
      return 0;
    }
    *got = std::min(size, from.size());
    std::memcpy(into, from.data(), *got);
    if (engine.kept_taken_ < engine.kept_.size()) {
      engine.kept_taken_ += *got;
    } else {
      engine.window_.remove_prefix(*got);
    }
    return 1;
  }

  static int write(BIO* bio, const char* from, std::size_t size, std::size_t* put) noexcept {
    BIO_clear_retry_flags(bio);
    try {
      static_cast<TlsEngine*>(BIO_get_data(bio))->output_->append(from, size);
    } catch (const std::bad_alloc&) {
      return 0;
    }
    *put = size;
    return 1;
  }

  static long control(BIO* bio, int command, long /*number*/, void* /*pointer*/) noexcept {
    if (command == BIO_CTRL_EOF) {
      const TlsEngine& engine = *static_cast<TlsEngine*>(BIO_get_data(bio));
      return engine.input_ended_ && engine.unread().empty() ? 1 : 0;
    }
    return command == BIO_CTRL_FLUSH ? 1 : 0;
  }

  // Lives as long as the process.
  static const BIO_METHOD* method() noexcept {
    static BIO_METHOD* const made = [] {
      BIO_METHOD* const method = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "peercore");
      if (method != nullptr) {
        BIO_meth_set_read_ex(method, read);
        BIO_meth_set_write_ex(method, write);
        BIO_meth_set_ctrl(method, control);
      }
      return method;
    }();
    return made;
  }
};

namespace {

/// For error messages.
constexpr const char* kUnnamedPeer = "the other side";
/// OpenSSL sizes its buffers by the maximum record. Thousands of full-size ones would fragment the heap, and a session
/// ticket allocates one that stays until the next write.
constexpr std::size_t kShortRecord = 2048;

bool is_address(const std::string& name) { return Address::numeric(name, 0).has_value(); }

}  // namespace

void TlsEngine::FreeConnection::operator()(ssl_st* connection) const noexcept { SSL_free(connection); }

TlsEngine::TlsEngine(std::shared_ptr<TlsContext> context, ssl_st* connection, std::string server_name, std::string peer)
    : context_(std::move(context)),
      connection_(connection),
      server_name_(std::move(server_name)),
      peer_(std::move(peer)) {}

TlsEngine::~TlsEngine() {
  if (established_ && !failed_) {
    // Otherwise OpenSSL will not resume a session that closed without close_notify.
    SSL_set_shutdown(connection_.get(), SSL_SENT_SHUTDOWN | SSL_RECEIVED_SHUTDOWN);
  }
}

bool TlsEngine::attach_memory() {
  const BIO_METHOD* const method = TlsMemory::method();
  BIO* const memory = method == nullptr ? nullptr : BIO_new(method);
  if (memory == nullptr) {
    return false;
  }
  BIO_set_data(memory, this);
  BIO_set_init(memory, 1);
  SSL_set_bio(connection_.get(), memory, memory);
  SSL_set_app_data(connection_.get(), this);
  return true;
}

bool TlsEngine::expect_name() {
  SSL* const connection = connection_.get();
  if (server_name_.empty()) {
    return !context_->options().verify;
  }
  X509_VERIFY_PARAM* const expected = SSL_get0_param(connection);
  if (is_address(server_name_)) {
    return X509_VERIFY_PARAM_set1_ip_asc(expected, server_name_.c_str()) == 1;
  }
  X509_VERIFY_PARAM_set_hostflags(expected, X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS);
  return X509_VERIFY_PARAM_set1_host(expected, server_name_.data(), server_name_.size()) == 1 &&
         SSL_set_tlsext_host_name(connection, server_name_.c_str()) == 1;
}

Result<std::unique_ptr<TlsEngine>> TlsEngine::make(std::shared_ptr<TlsContext> context, std::string server_name,
                                                   std::string peer) {
  ERR_clear_error();
  SSL* const connection = SSL_new(context->native());
  if (connection == nullptr) {
    ERR_clear_error();
    return Error{Errc::tls_failed, "OpenSSL has no memory for a connection"};
  }
  SSL_set_max_send_fragment(connection, kShortRecord);
  std::unique_ptr<TlsEngine> engine(
      new TlsEngine(std::move(context), connection, std::move(server_name), std::move(peer)));
  if (!engine->attach_memory()) {
    ERR_clear_error();
    return Error{Errc::tls_failed, "OpenSSL has no memory for a connection"};
  }
  return engine;
}

Result<std::unique_ptr<TlsEngine>> TlsEngine::client(std::shared_ptr<TlsContext> context,
                                                     const std::string& server_name, std::string peer) {
  auto made = make(std::move(context), server_name, std::move(peer));
  if (made) {
    TlsEngine& engine = *made.value();
    if (!engine.expect_name()) {
      ERR_clear_error();
      return Error{Errc::tls_failed, "'" + server_name + "' is not a valid TLS server name"};
    }
    SSL_set_connect_state(engine.connection_.get());
    engine.context_->offer_session(engine.peer_, engine.connection_.get());
  }
  return made;
}

Result<std::unique_ptr<TlsEngine>> TlsEngine::server(std::shared_ptr<TlsContext> context) {
  auto made = make(std::move(context), {}, {});
  if (made) {
    SSL_set_accept_state(made.value()->connection_.get());
  }
  return made;
}

// ---- Ciphertext

std::string_view TlsEngine::unread() const noexcept {
  return kept_taken_ < kept_.size() ? std::string_view(kept_).substr(kept_taken_) : window_;
}

void TlsEngine::feed(std::string_view ciphertext) {
  if (!window_.empty()) {
    settle();
  }
  window_ = ciphertext;
}

void TlsEngine::settle() {
  if (kept_taken_ > 0) {
    kept_.erase(0, kept_taken_);
    kept_taken_ = 0;
  }
  kept_.append(window_);
  window_ = {};
  if (kept_.empty()) {
    kept_.shrink_to_fit();  // an idle connection holds no buffer
  }
}

// ---- Operations

TlsEngine::Outcome TlsEngine::fail(Error error) {
  if (!failed_) {
    failed_ = true;
    error_ = std::move(error);
  }
  ERR_clear_error();
  return {Step::failed, 0};
}

Error TlsEngine::tls_error() const {
  const std::string who = "TLS with " + (server_name_.empty() ? kUnnamedPeer : server_name_) + ": ";
  const unsigned long number = ERR_peek_error();
  if (number == 0) {
    return {Errc::tls_failed, who + "the handshake failed"};
  }
  switch (ERR_GET_REASON(number)) {
    case SSL_R_UNEXPECTED_EOF_WHILE_READING:
      return {Errc::tls_failed, who + "the connection ended during the handshake"};
    case SSL_R_WRONG_VERSION_NUMBER:
    case SSL_R_HTTP_REQUEST:
      return {Errc::tls_failed, who + "what the other side sends is not TLS"};
    default: {
      const char* const reason = ERR_reason_error_string(number);
      return {Errc::tls_failed, who + (reason == nullptr ? "error " + std::to_string(number) : reason)};
    }
  }
}

TlsEngine::Outcome TlsEngine::outcome_of(int result, std::size_t bytes) {
  if (result > 0) {
    return {Step::done, bytes};
  }
  switch (SSL_get_error(connection_.get(), result)) {
    case SSL_ERROR_WANT_READ:
      return {Step::want_input, 0};
    case SSL_ERROR_ZERO_RETURN:
      closed_ = true;
      return {Step::closed, 0};
    default:
      break;
  }
  if (established_ && ERR_GET_REASON(ERR_peek_error()) == SSL_R_UNEXPECTED_EOF_WHILE_READING) {
    ERR_clear_error();
    closed_ = true;
    return {Step::closed, 0};
  }
  // Prefer the certificate error, if one was recorded.
  return fail(error_.detail.empty() ? tls_error() : std::move(error_));
}

TlsEngine::Outcome TlsEngine::handshake() {
  if (failed_) {
    return {Step::failed, 0};
  }
  ERR_clear_error();
  const Outcome outcome = outcome_of(SSL_do_handshake(connection_.get()));
  if (outcome.step == Step::done) {
    established_ = true;
  }
  return outcome;
}

TlsEngine::Outcome TlsEngine::read(char* into, std::size_t size) {
  std::size_t total = 0;
  Outcome outcome{};
  while (total < size) {
    if (failed_ || closed_) {
      outcome = {failed_ ? Step::failed : Step::closed, 0};
      break;
    }
    ERR_clear_error();
    std::size_t got = 0;
    outcome = outcome_of(SSL_read_ex(connection_.get(), into + total, size - total, &got));
    if (outcome.step != Step::done) {
      break;
    }
    total += got;
  }
  return total > 0 ? Outcome{Step::done, total} : outcome;
}

TlsEngine::Outcome TlsEngine::peek() {
  if (failed_ || closed_) {
    return {failed_ ? Step::failed : Step::closed, 0};
  }
  ERR_clear_error();
  char byte = 0;
  std::size_t got = 0;
  const int result = SSL_peek_ex(connection_.get(), &byte, 1, &got);
  return outcome_of(result, got);
}

TlsEngine::Outcome TlsEngine::write(std::string_view plaintext) {
  if (failed_) {
    return {Step::failed, 0};
  }
  if (plaintext.empty()) {
    return {Step::done, 0};
  }
  if (short_records_ && plaintext.size() > kShortRecord) {
    // Longer records need a longer buffer: a write leaves none behind, so that the next one gets its own.
    const Outcome first = write(plaintext.substr(0, kShortRecord));
    if (first.step != Step::done) {
      return first;
    }
    SSL_set_max_send_fragment(connection_.get(), SSL3_RT_MAX_PLAIN_LENGTH);
    SSL_set_split_send_fragment(connection_.get(), SSL3_RT_MAX_PLAIN_LENGTH);  // it was lowered with the maximum
    short_records_ = false;
    const Outcome rest = write(plaintext.substr(first.bytes));
    return {rest.step, first.bytes + rest.bytes};
  }
  ERR_clear_error();
  std::size_t put = 0;
  const int result = SSL_write_ex(connection_.get(), plaintext.data(), plaintext.size(), &put);
  return result > 0 ? Outcome{Step::done, put} : fail(tls_error());
}

void TlsEngine::send_close_notify() noexcept {
  if (!failed_ && established_ && output_ != nullptr) {
    ERR_clear_error();
    SSL_shutdown(connection_.get());
    ERR_clear_error();
  }
}

// ---- State

bool TlsEngine::has_buffered() const noexcept {
  // A received close_notify counts: the server may wait for ours, and the poller would not report it.
  return SSL_pending(connection_.get()) > 0 || !unread().empty() || closed_;
}
bool TlsEngine::resumed() const noexcept { return SSL_session_reused(connection_.get()) == 1; }
std::string TlsEngine::version() const { return SSL_get_version(connection_.get()); }

std::string TlsEngine::protocol() const {
  const unsigned char* name = nullptr;
  unsigned int size = 0;
  SSL_get0_alpn_selected(connection_.get(), &name, &size);
  return name == nullptr ? std::string() : std::string(reinterpret_cast<const char*>(name), size);
}

std::optional<CertificateDigest> TlsEngine::peer_fingerprint() const {
  X509* const certificate = SSL_get0_peer_certificate(connection_.get());
  return certificate == nullptr ? std::nullopt : certificate_digest(certificate);
}

void TlsEngine::on_session(ssl_session_st* session) noexcept {
  if (peer_.empty() || SSL_SESSION_is_resumable(session) != 1) {
    return;
  }
  try {
    context_->keep_session(peer_, session);
  } catch (const std::bad_alloc&) {
    // The next connection makes a whole handshake.
  }
}

bool TlsEngine::on_certificate(x509_store_ctx_st* store) noexcept {
  try {
    auto refused = verify_chain(store, context_->options(), server_name_.empty() ? kUnnamedPeer : server_name_);
    if (!refused) {
      return true;
    }
    error_ = std::move(*refused);
  } catch (const std::bad_alloc&) {
    X509_STORE_CTX_set_error(store, X509_V_ERR_OUT_OF_MEM);
  }
  return false;
}

}  // namespace peercore::net
