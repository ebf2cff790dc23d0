// What Python's ssl module cannot do with certificates: make one, and hash its public key.
#include <openssl/pem.h>
#include <openssl/ssl.h>

#include <memory>
#include <new>

#include "base/bindings.hpp"
#include "peercore/net/tls_context.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

py::bytes ephemeral_certificate() {
  const std::shared_ptr<net::TlsContext> context = value_or_raise(net::TlsContext::server({}));
  const std::unique_ptr<BIO, decltype(&BIO_free)> text(BIO_new(BIO_s_mem()), &BIO_free);
  const EVP_PKEY* const key = SSL_CTX_get0_privatekey(context->native());
  if (!text || PEM_write_bio_X509(text.get(), SSL_CTX_get0_certificate(context->native())) != 1 ||
      PEM_write_bio_PrivateKey(text.get(), key, nullptr, nullptr, 0, nullptr, nullptr) != 1) {
    throw std::bad_alloc();
  }
  char* bytes = nullptr;
  const long size = BIO_get_mem_data(text.get(), &bytes);
  return {bytes, static_cast<std::size_t>(size)};
}

py::bytes spki_digest(std::string_view der) {
  const auto digest = net::public_key_digest(der);
  if (!digest) {
    throw py::value_error("the server showed no readable certificate to check spki_pins against");
  }
  return {reinterpret_cast<const char*>(digest->data()), digest->size()};
}

}  // namespace

[[gnu::cold]] void register_certificates(py::module_& module) {
  module.def("ephemeral_certificate", &ephemeral_certificate, "Return a new self-signed certificate and its key.");
  module.def("public_key_digest", &spki_digest, py::arg("der"), "Return SHA-256 of a certificate's public key.");
}

}  // namespace peercore::bindings
