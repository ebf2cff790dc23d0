// What `peercore.Protocol` needs of a node beyond messages: knocks, relaying, and single links.
#include <cstdint>
#include <string>
#include <string_view>

#include "base/bindings.hpp"
#include "base/errors.hpp"
#include "node/node_host.hpp"
#include "peercore/node/peer_id.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

py::tuple knock(NodeHost& host, const std::string& address, const std::string& peer_id, std::string_view request) {
  std::uint64_t number = 0;
  const node::Endpoint to = value_or_raise(node::Endpoint::parse_any(address));
  const py::object future = steal_or_raise(running(host).knock(to, peer_id, request, number));
  return py::make_tuple(future, number);
}

void respond_to_knock(NodeHost& host, std::uint64_t number, const py::bytes& response) {
  check(running(host).node().knocks().respond(number, std::string_view(response)));
}

py::object address_in_use(NodeHost& host, const std::string& peer_id) {
  const node::Peer* const peer = running(host).node().find(peer_id);
  return peer != nullptr && peer->route.endpoint ? py::object(py::str(peer->route.endpoint->text())) : py::none();
}

void dial_nowait(NodeHost& host, const std::string& address, const std::string& peer_id) {
  check(node::check_peer_id(peer_id));
  running(host).node().dial(value_or_raise(node::Endpoint::parse_any(address)), peer_id, nullptr);
}

bool release_link(NodeHost& host, const std::string& peer_id) {
  node::Peer* const peer = running(host).node().find(peer_id);
  return peer == nullptr || host.node().release(*peer);
}

}  // namespace

[[gnu::cold]] void register_node_protocol(py::module_& module) {
  py::class_<NodeHost>(module.attr("Node"))
      .def("knock", &knock, py::arg("address"), py::arg("peer_id"), py::arg("request"),
           "Return a future of the response, and the knock's number.")
      .def(
          "answer_knocks", [](NodeHost& self, bool on) { running(self).answer_knocks(on); }, py::arg("on"),
          "Start or stop passing knocks to `connector.knocked`.")
      .def("respond_to_knock", &respond_to_knock, py::arg("number"), py::arg("response"), "Respond to a knock.")
      .def(
          "end_knock", [](NodeHost& self, std::uint64_t number) { running(self).node().knocks().end(number); },
          py::arg("number"), "Close a knock of either direction.")
      .def(
          "set_relaying", [](NodeHost& self, bool on) { running(self).node().set_relaying(on); }, py::arg("on"),
          "Start or stop relaying on the node's own listeners.")
      .def("address_in_use", &address_in_use, py::arg("peer_id"),
           "Return the address that was dialled for the peer's latest link, or None.")
      .def("dial_nowait", &dial_nowait, py::arg("address"), py::arg("peer_id"), "As `dial`, without a future.")
      .def("release_link", &release_link, py::arg("peer_id"), "Close the peer's link; return False if it is in use.");
}

}  // namespace peercore::bindings
