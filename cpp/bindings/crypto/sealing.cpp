#include "crypto/sealing.hpp"

#include <algorithm>

#include "base/gil.hpp"
#include "peercore/crypto/sealing.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

/// New bytes that `fill` writes without the GIL. ValueError with the text `failure` if it returns false.
template <class Fill>
py::object filled_bytes(std::size_t size, const char* failure, const Fill& fill) {
  py::object bytes = steal_or_raise(PyBytes_FromStringAndSize(nullptr, static_cast<Py_ssize_t>(size)));
  const std::span out(reinterpret_cast<std::uint8_t*>(PyBytes_AS_STRING(bytes.ptr())), size);
  const bool filled = [&] {
    const ReleasedGil released;
    return fill(out);
  }();
  if (!filled) {
    throw py::value_error(failure);
  }
  return bytes;
}

std::size_t size_without(const ByteView& view, std::size_t overhead) {
  return std::max(view.bytes().size(), overhead) - overhead;
}

py::object seal_box(const py::object& public_key, const py::object& data) {
  const ByteView key = view_of(public_key), text = view_of(data);
  return filled_bytes(text.bytes().size() + crypto::kSealOverhead,
                      "the recipient's key is not an Ed25519 public key: pass the 32 bytes of identity.public_key",
                      [&](auto out) { return crypto::seal(key.bytes(), text.bytes(), out); });
}

py::object unseal_box(const crypto::KeyPair& recipient, const py::object& sealed) {
  const ByteView box = view_of(sealed);
  return filled_bytes(size_without(box, crypto::kSealOverhead), "the data is damaged, or sealed for another identity",
                      [&](auto out) { return crypto::unseal(recipient, box.bytes(), out); });
}

py::object aead_encrypt(const py::object& key, const py::object& associated, const py::object& data) {
  const ByteView secret = view_of(key), header = view_of(associated), text = view_of(data);
  return filled_bytes(text.bytes().size() + crypto::kAeadOverhead, "encryption needs a key of 32 bytes, and entropy",
                      [&](auto out) { return crypto::encrypt({secret.bytes(), header.bytes()}, text.bytes(), out); });
}

py::object aead_decrypt(const py::object& key, const py::object& associated, const py::object& data) {
  const ByteView secret = view_of(key), header = view_of(associated), text = view_of(data);
  return filled_bytes(size_without(text, crypto::kAeadOverhead), "the data is damaged, or encrypted with another key",
                      [&](auto out) { return crypto::decrypt({secret.bytes(), header.bytes()}, text.bytes(), out); });
}

}  // namespace

[[gnu::cold]] void register_sealing(py::module_& module) {
  module.def("seal", &seal_box, py::arg("public_key"), py::arg("data"), "A sealed box for an Ed25519 public key.");
  module.def("unseal", &unseal_box, py::arg("key"), py::arg("sealed"), "The content of a sealed box.");
  module.def("aead_encrypt", &aead_encrypt, py::arg("key"), py::arg("associated"), py::arg("data"),
             "XChaCha20-Poly1305: a random nonce, the ciphertext and the tag.");
  module.def("aead_decrypt", &aead_decrypt, py::arg("key"), py::arg("associated"), py::arg("data"),
             "The inverse of aead_encrypt.");
}

}  // namespace peercore::bindings
