// _core.LinkHandshake: the link handshake and its ciphers, for foreign streams and for interoperability tests. Nodes
// use the core's directly.

#include "peercore/crypto/link_handshake.hpp"

#include <string>
#include <utility>

#include "base/bindings.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/random.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

using crypto::IdentityVerifier;
using crypto::LinkIdentity;
using crypto::LinkPeer;

// Process-wide and never destroyed, so a returning peer's signature is cached.
IdentityVerifier& verifier() {
  static auto* const kept = new IdentityVerifier(value_or_raise(crypto::random_hash_key()));
  return *kept;
}

/// Thread-safe because every call holds the GIL.
class LinkHandshake {
 public:
  LinkHandshake(const crypto::KeyPair& key, bool initiator, std::string peer_id, std::uint32_t features)
      : identity_(value_or_raise(LinkIdentity::create(key, features))),
        handshake_(identity_, verifier(),
                   {.role = initiator ? crypto::NoiseXX::Role::initiator : crypto::NoiseXX::Role::responder,
                    .peer_id = std::move(peer_id),
                    .ephemeral = {}}) {}

  py::bytes start() {
    std::string out;
    check(handshake_.start(out));
    return out;
  }

  std::pair<std::size_t, py::bytes> receive(const py::object& data) {
    const ByteView view = view_of(data);
    std::string out;
    const std::size_t taken = value_or_raise(handshake_.receive(view.bytes(), out));
    if (handshake_.finished() && !peer_) {
      peer_ = handshake_.take_peer();
    }
    return {taken, out};
  }

  [[nodiscard]] bool finished() const noexcept { return peer_.has_value(); }
  LinkPeer& peer() {
    if (!peer_) {
      throw_error({Errc::invalid_argument, "the handshake is not finished"});
    }
    return *peer_;
  }

  py::bytes seal(const py::object& plaintext) {
    const ByteView view = view_of(plaintext);
    std::string out;
    check(peer().send.seal(view.bytes(), out));
    return out;
  }

  py::bytes open(const py::object& sealed) {
    const ByteView view = view_of(sealed);
    std::string out(view.bytes().size(), '\0');
    out.resize(value_or_raise(peer().receive.open(view.bytes(), out.data())));
    return out;
  }

 private:
  LinkIdentity identity_;
  crypto::LinkHandshake handshake_;
  std::optional<LinkPeer> peer_;
};

}  // namespace

void register_link_handshake(py::module_& module) {
  py::class_<LinkHandshake>(
      module, "LinkHandshake",
      "One side of the handshake that begins a link, and its ciphers afterwards. Bytes in and out.")
      .def(py::init<const crypto::KeyPair&, bool, std::string, std::uint32_t>(), py::arg("key"), py::arg("initiator"),
           py::kw_only(), py::arg("peer_id") = "", py::arg("features") = 0)
      .def("start", &LinkHandshake::start)
      .def("receive", &LinkHandshake::receive, py::arg("data"))
      .def_property_readonly("finished", &LinkHandshake::finished)
      .def_property_readonly("peer_id", [](LinkHandshake& self) { return self.peer().peer_id; })
      .def_property_readonly(
          "peer_public_key",
          [](LinkHandshake& self) -> py::bytes { return std::string(crypto::view_of(self.peer().public_key)); })
      .def_property_readonly("version", [](LinkHandshake& self) { return self.peer().version; })
      .def_property_readonly("features", [](LinkHandshake& self) { return self.peer().features; })
      .def("seal", &LinkHandshake::seal, py::arg("plaintext"))
      .def("open", &LinkHandshake::open, py::arg("sealed"))
      .def("rekey_sending", [](LinkHandshake& self) { check(self.peer().send.rekey()); })
      .def("rekey_receiving", [](LinkHandshake& self) { check(self.peer().receive.rekey()); });
}

}  // namespace peercore::bindings
