#include <algorithm>
#include <array>

#include "base/bindings.hpp"
#include "base/gil.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/crypto/sha256.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

using crypto::KeyPair;
using crypto::Seed;

template <std::size_t Size>
py::bytes to_bytes(const std::array<std::uint8_t, Size>& bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), Size};
}

KeyPair pair_from_seed(const py::object& seed) {
  const ByteView view = view_of(seed);
  Seed made;
  if (view.bytes().size() != made.bytes.size()) {
    throw py::value_error("an Ed25519 seed has 32 bytes");
  }
  std::copy(view.bytes().begin(), view.bytes().end(), made.bytes.begin());
  return KeyPair(made);
}

py::bytes sign(const KeyPair& pair, const py::object& message) {
  const ByteView view = view_of(message);
  const crypto::Signature signature = [&] {
    const ReleasedGil released;
    return pair.sign(view.bytes());
  }();
  return to_bytes(signature);
}

bool verify(const py::object& public_key, const py::object& message, const py::object& signature) {
  const ByteView key = view_of(public_key), text = view_of(message), claimed = view_of(signature);
  const ReleasedGil released;
  return crypto::verify({key.bytes(), text.bytes(), claimed.bytes()});
}

// Without it, pickle protocols 0 and 1 would instantiate pybind11's base class, which aborts the process.
py::object keep_private(const KeyPair& /*pair*/, const py::object& /*protocol*/) {
  throw py::type_error("a SigningKey is not pickled: it would write the private key");
}

}  // namespace

[[gnu::cold]] void register_identity(py::module_& module) {
  py::class_<KeyPair>(module, "SigningKey", "An Ed25519 key pair. Its seed is wiped with it.")
      .def(py::init(&pair_from_seed), py::arg("seed"))
      .def_static("generate", [] { return value_or_raise(KeyPair::generate()); })
      .def_property_readonly("public_key", [](const KeyPair& pair) { return to_bytes(pair.public_key()); })
      .def("__reduce_ex__", &keep_private, py::arg("protocol"))
      .def("sign", &sign, py::arg("message"))
      .def("export_seed", [](const KeyPair& pair) { return to_bytes(pair.seed().bytes); });
  module.def("verify_signature", &verify, py::arg("public_key"), py::arg("message"), py::arg("signature"),
             "Whether an Ed25519 signature is valid. Anything of the wrong size is not.");
  module.def(
      "sha256", [](const py::object& data) { return to_bytes(crypto::sha256(view_of(data).bytes())); }, py::arg("data"),
      "SHA-256 of bytes.");
}

}  // namespace peercore::bindings
