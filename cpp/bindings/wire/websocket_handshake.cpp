#include <array>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/bindings.hpp"
#include "peercore/wire/websocket/endpoint.hpp"
#include "peercore/wire/websocket/handshake.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
namespace websocket = wire::websocket;

std::array<std::uint8_t, 16> nonce_of(std::string_view bytes) {
  std::array<std::uint8_t, 16> nonce{};
  if (bytes.size() != nonce.size()) {
    throw py::value_error("a nonce has 16 bytes");
  }
  std::copy(bytes.begin(), bytes.end(), nonce.begin());
  return nonce;
}

/// The length that a handshake has read. Raises peercore.wire.errors.HandshakeError.
std::size_t length_or_raise(const Result<std::size_t>& length) {
  if (length) {
    return length.value();
  }
  const Errc code = length.error().code;
  const char* const kind = code == Errc::http_malformed   ? "malformed"
                           : code == Errc::http_too_large ? "too_large"
                                                          : "refused";
  const py::object type = py::module_::import("peercore.wire.errors").attr("HandshakeError");
  const std::string text = length.error().message();
  py::set_error(type, type(py::bytes(text).attr("decode")("utf-8", "replace"), kind));
  throw py::error_already_set();
}

/// The opening handshake of one connection to an endpoint, the client's half. One thread at a time.
class Handshake {
 public:
  Handshake(std::string_view url, std::string_view nonce)
      : endpoint_(value_or_raise(websocket::parse_endpoint(url))), client_(nonce_of(nonce)) {}

  [[nodiscard]] const websocket::Endpoint& endpoint() const noexcept { return endpoint_; }
  [[nodiscard]] const std::string& subprotocol() const noexcept { return client_.subprotocol(); }
  [[nodiscard]] py::bytes location() const { return client_.location(); }

  py::bytes request(const std::vector<std::pair<std::string, std::string>>& headers,
                    const std::vector<std::string>& subprotocols) {
    std::vector<wire::http::Header> fields;
    fields.reserve(headers.size());
    for (const auto& [name, value] : headers) {
      fields.push_back({name, value});
    }
    std::string out;
    check(client_.append_request(out, endpoint_.url.host_header, endpoint_.target, fields, subprotocols));
    return out;
  }

  std::size_t read(std::string_view received) { return length_or_raise(client_.read(received)); }

 private:
  websocket::Endpoint endpoint_;
  websocket::ClientHandshake client_;
};

}  // namespace

[[gnu::cold]] void register_websocket_handshake(py::module_& module) {
  py::class_<Handshake>(module, "WebSocketHandshake", "The opening handshake of one outgoing connection.")
      .def(py::init([](const std::string& url, const py::bytes& nonce) {
             return std::make_unique<Handshake>(url, static_cast<std::string>(nonce));
           }),
           py::arg("url"), py::arg("nonce"))
      .def_property_readonly("host", [](const Handshake& self) { return self.endpoint().url.host; })
      .def_property_readonly("port", [](const Handshake& self) { return self.endpoint().url.port; })
      .def_property_readonly("secure", [](const Handshake& self) { return self.endpoint().url.secure(); })
      .def_property_readonly("subprotocol", &Handshake::subprotocol)
      .def_property_readonly("location", &Handshake::location)
      .def("request", &Handshake::request, py::arg("headers"), py::arg("subprotocols"),
           "Return the bytes to send. Raises ValueError for a header that may not be sent.")
      .def(
          "read",
          [](Handshake& self, const py::bytes& received) { return self.read(static_cast<std::string>(received)); },
          py::arg("received"), "Return the length of the response in the received bytes; 0 while incomplete.");

  using Server = websocket::ServerHandshake;
  py::class_<Server>(module, "WebSocketServerHandshake", "The opening handshake of one incoming connection.")
      .def(py::init<>())
      .def_property_readonly("refusal_status", &Server::refusal_status)
      .def_property_readonly("target", &Server::target)
      .def_property_readonly("subprotocols", &Server::subprotocols)
      .def_property_readonly("has_origin", &Server::has_origin)
      .def_property_readonly("origin", [](const Server& self) { return py::bytes(self.origin()); })
      .def_property_readonly("host", [](const Server& self) { return py::bytes(self.host()); })
      .def(
          "read",
          [](Server& self, const py::buffer& received) {
            return length_or_raise(self.read(view_of(received).bytes()));
          },
          py::arg("received"), "Return the length of the request in the received bytes; 0 while incomplete.")
      .def(
          "acceptance",
          [](const Server& self, std::string_view subprotocol) {
            std::string out;
            self.append_acceptance(out, subprotocol);
            return py::bytes(out);
          },
          py::arg("subprotocol"))
      .def_static(
          "refusal",
          [](int status, std::string_view reason) {
            std::string out;
            websocket::append_refusal(out, status, reason);
            return py::bytes(out);
          },
          py::arg("status"), py::arg("reason"));
}

}  // namespace peercore::bindings
