#include "wire/ephemeral_certificate.hpp"

#include <openssl/pem.h>
#include <openssl/ssl.h>

#include <memory>
#include <new>

#include "peercore/net/tls_context.hpp"

namespace peercore::bindings {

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

}  // namespace peercore::bindings
