// A node's limits and figures, and the deciders that `bandwidth_adaptation` uses without a node.
#include <algorithm>
#include <optional>
#include <string>

#include "base/bindings.hpp"
#include "node/node_host.hpp"
#include "peercore/bandwidth/congestion.hpp"
#include "peercore/bandwidth/estimator.hpp"
#include "peercore/bandwidth/pacer.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

node::Node& running_node(NodeHost& host) {
  throw_unless(host.require_running());
  return host.node();
}

py::tuple figures_of(const node::Peer& peer) {
  const link::Link* const link = peer.session->link();
  const link::Traffic& traffic = peer.session->traffic();
  const std::optional<Seconds> round_trip =
      link != nullptr ? link->shaper().path().delays().round_trip() : std::nullopt;
  const double saved = static_cast<double>(traffic.saved) / std::max(static_cast<double>(traffic.sent), 1.0);
  return py::make_tuple(link != nullptr ? link->shaper().rate(*peer.session) : 0.0,
                        round_trip ? py::object(py::float_(round_trip->count())) : py::none(),
                        bandwidth::name_of(peer.congestion.level()), traffic.sent, traffic.received,
                        1 + std::max(saved, 0.0));
}

[[gnu::cold]] void register_deciders(py::module_& module) {
  using bandwidth::Pacer;
  py::class_<Pacer>(module, "Pacer", "Spaces sends so that they average a rate. Times are seconds of one clock.")
      .def(py::init<>())
      .def(
          "set_rate", [](Pacer& self, double rate, double now) { self.set_rate(rate, Seconds{now}); }, py::arg("rate"),
          py::arg("now"), "Set the bytes a second, above zero; infinity for no limit.")
      .def(
          "charge", [](Pacer& self, std::size_t size, double now) { self.charge(size, Seconds{now}); }, py::arg("size"),
          py::arg("now"), "Pay for bytes that were sent.")
      .def(
          "delay",
          [](const Pacer& self, double now) { return self.is_due(Seconds{now}) ? 0 : self.next_time().count() - now; },
          py::arg("now"), "Return the seconds until more may be sent.");
  using bandwidth::BaseDelay;
  py::class_<BaseDelay>(module, "BaseDelay", "The least delay of the last minutes.")
      .def(py::init<>())
      .def(
          "add",
          [](BaseDelay& self, double delay, double now) { return self.add(Seconds{delay}, Seconds{now}).count(); },
          py::arg("delay"), py::arg("now"), "Return how many seconds `delay` is above it.");
  module.def(
      "congestion_of", [](double wait) { return static_cast<int>(bandwidth::congestion_of(Seconds{wait})); },
      py::arg("wait"), "Return the level of congestion, 0 to 3, at which a message waits so many seconds in queues.");
}

}  // namespace

[[gnu::cold]] void register_bandwidth(py::module_& module) {
  register_deciders(module);
  py::reinterpret_borrow<py::class_<NodeHost>>(module.attr("Node"))
      .def(
          "set_bandwidth",
          [](NodeHost& self, const std::string& peer_id, double rate) {
            running_node(self).set_limit(peer_id, rate);
            self.want_batch();
          },
          py::arg("peer_id"), py::arg("rate"), "Limit the bytes a second to one peer; infinity lifts the limit.")
      .def(
          "charge", [](NodeHost& self, std::size_t size) { return running_node(self).shaping().charge(size).count(); },
          py::arg("size"), "Count bytes that go without a link. Return the seconds until the node's limit allows more.")
      .def(
          "bandwidth",
          [](NodeHost& self, const std::string& peer_id) -> py::object {
            const node::Peer* const peer = running_node(self).find(peer_id);
            return peer != nullptr ? py::object(figures_of(*peer)) : py::none();
          },
          py::arg("peer_id"), "Return the fields of a `peercore.node.Bandwidth`; None for a peer without a record.")
      .def(
          "on_congestion",
          [](NodeHost& self, const py::object& callback) { self.set_congestion_callback(callback.ptr()); },
          py::arg("callback"), "Set the function that gets a peer's id and its new level.");
}

}  // namespace peercore::bindings
