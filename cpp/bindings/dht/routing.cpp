#include "dht/routing.hpp"

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>
#include <utility>

#include "peercore/crypto/bytes.hpp"
#include "peercore/dht/lookup.hpp"
#include "peercore/dht/routing_table.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using dht::Lookup;
using dht::RoutingTable;

dht::Id id_from(const py::bytes& bytes) {
  const std::string_view view = bytes;
  dht::Id id{};
  if (view.size() != id.size()) {
    throw py::value_error("a DHT id has 20 bytes, got " + std::to_string(view.size()));
  }
  std::copy(view.begin(), view.end(), id.begin());
  return id;
}

py::bytes id_bytes(const dht::Contact& contact) {
  const std::string_view view = crypto::view_of(contact.id);
  return {view.data(), view.size()};
}

// Python keeps the host names, and gives each address a number, which stands in for the port.
using Numbered = std::pair<py::bytes, std::uint16_t>;
dht::Contact contact_from(const Numbered& node) { return {id_from(node.first), {{}, node.second}}; }
Numbered numbered(const dht::Contact& contact) { return {id_bytes(contact), contact.endpoint.port}; }

[[gnu::cold]] void register_table(py::module_& module) {
  py::class_<RoutingTable>(module, "DhtTable", "The k-buckets of ids, without addresses or a replacement cache.")
      .def(py::init([](const py::bytes& own, std::size_t k) { return RoutingTable(id_from(own), k, 0); }),
           py::arg("own"), py::arg("k"))
      .def(
          "add",
          [](RoutingTable& self, const py::bytes& id) {
            const auto seen = self.seen({id_from(id), {}}, {});
            return seen == RoutingTable::Seen::added || seen == RoutingTable::Seen::known;
          },
          py::arg("id"), "Make it the newest of its bucket. False if that is full.")
      .def(
          "remove", [](RoutingTable& self, const py::bytes& id) { return self.remove(id_from(id)); }, py::arg("id"),
          "Return whether it was there.")
      .def(
          "bucket_index", [](const RoutingTable& self, const py::bytes& id) { return self.bucket_index(id_from(id)); },
          py::arg("id"), "Its place in `buckets`.")
      .def(
          "closest",
          [](const RoutingTable& self, const py::bytes& target, std::size_t count) {
            py::list ids;
            for (const auto& contact : self.closest(id_from(target), count)) {
              ids.append(id_bytes(contact));
            }
            return ids;
          },
          py::arg("target"), py::arg("count"), "The closest first.")
      .def(
          "buckets",
          [](const RoutingTable& self) {
            py::list all;
            for (const auto& bucket : self.buckets()) {
              py::list ids;
              for (const auto& entry : bucket.entries) {
                ids.append(id_bytes(entry.contact));
              }
              all.append(ids);
            }
            return all;
          },
          "The farthest bucket first, and in each the oldest id.");
}

[[gnu::cold]] void register_lookup(py::module_& module) {
  py::class_<Lookup> lookup(module, "DhtLookup", "Whom to ask next. A node is (id, the number of its address).");
  lookup.def(py::init([](const py::bytes& target) { return Lookup(id_from(target)); }), py::arg("target"))
      .def(
          "add", [](Lookup& self, const Numbered& node) { self.add(contact_from(node), 1); }, py::arg("node"),
          "Add a candidate.")
      .def(
          "next",
          [](Lookup& self) {
            const auto* next = self.next();
            return next == nullptr ? std::nullopt : std::optional(numbered(next->contact));
          },
          "The node to ask now, or None.")
      .def("done", &Lookup::done, "Whether the closest have answered. Call it when `next` has returned None.");
  for (const auto& [name, state] :
       {std::pair("answered", Lookup::State::answered), std::pair("failed", Lookup::State::failed),
        std::pair("late", Lookup::State::late)}) {
    lookup.def(
        name,
        [which = state](Lookup& self, const Numbered& node) {
          if (auto* candidate = self.find(contact_from(node))) {
            candidate->state = which;
          }
        },
        py::arg("node"), "Note what became of the request to a node.");
  }
}

}  // namespace

[[gnu::cold]] void register_dht_routing(py::module_& module) {
  register_table(module);
  register_lookup(module);
}

}  // namespace peercore::bindings
