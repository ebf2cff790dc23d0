// peercore._core.RouteLearner: routes that neighbours advertise, added to a HopForwarding's table.
#include "peercore/routing/route_learning.hpp"

#include <cmath>
#include <string>
#include <utility>

#include "base/bindings.hpp"
#include "routing/multi_hop.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using namespace py::literals;
using routing::AdvertisedRoute;
using routing::Advertisement;
using routing::RouteLearning;

/// Thread safety: the GIL. The forwarding is kept alive by the Python object.
class RouteLearner {
 public:
  RouteLearner(HopForwarding& forwarding, double hold)
      : forwarding_(forwarding), core_(forwarding.core().own_id(), {.hold = Seconds{hold}}) {}

  void record_round_trip(std::string_view neighbour, std::optional<double> seconds) {
    core_.exchanged(neighbour, seconds ? std::optional(Seconds{*seconds}) : std::nullopt, now());
    apply_changes();
  }

  bool receive(const py::str& neighbour, const py::handle& payload) {
    const std::string_view name = utf8_of(neighbour.ptr());
    Advertisement advertised;
    const bool accepted =
        !name.empty() && parse_advertisement(payload, advertised) && core_.receive(name, advertised, now());
    apply_changes();
    return accepted;
  }

  py::dict advertisement(std::string_view neighbour) {
    const Advertisement advertised = core_.advertise(neighbour, now());
    py::list routes;
    for (const AdvertisedRoute& route : advertised.routes) {
      const py::object metric = std::isinf(route.metric) ? py::object(py::none()) : py::float_(route.metric);
      routes.append(py::make_tuple(route.destination, route.sequence, metric));
    }
    return py::dict("routes"_a = routes, "wanted"_a = advertised.wanted);
  }

  void tick() {
    core_.tick(now());
    apply_changes();
  }

  [[nodiscard]] bool urgent() noexcept { return core_.urgent(); }

  [[nodiscard]] py::dict stats() const {
    return py::dict("neighbours"_a = core_.neighbours(), "destinations"_a = core_.destinations(),
                    "refused"_a = core_.refused());
  }

 private:
  [[nodiscard]] Seconds now() const { return forwarding_.now().steady; }

  void apply_changes() { forwarding_.core().learn(core_.changes(), forwarding_.now()); }

  // The payload is untrusted: one field of the wrong shape rejects all of it.
  [[nodiscard]] static bool parse_advertisement(const py::handle& payload, Advertisement& advertised) {
    if (!py::isinstance<py::dict>(payload)) {
      return false;
    }
    const auto fields = py::reinterpret_borrow<py::dict>(payload);
    try {
      if (fields.contains("routes")) {
        for (const py::handle row : fields["routes"].cast<std::vector<py::object>>()) {
          const auto [destination, sequence, metric] =
              py::cast<std::tuple<std::string, std::uint64_t, std::optional<double>>>(row);
          advertised.routes.push_back({destination, sequence, metric.value_or(routing::kUnreachable)});
        }
      }
      if (fields.contains("wanted")) {
        advertised.wanted = py::cast<std::vector<std::pair<std::string, std::uint64_t>>>(fields["wanted"]);
      }
    } catch (const py::cast_error&) {
      return false;
    }
    return true;
  }

  HopForwarding& forwarding_;
  RouteLearning core_;
};

}  // namespace

[[gnu::cold]] void register_route_learning(py::module_& module) {
  py::class_<RouteLearner>(module, "RouteLearner",
                           "Routes that neighbours advertise, added to a HopForwarding's table.")
      .def(py::init<HopForwarding&, double>(), py::arg("forwarding"), py::arg("hold"), py::keep_alive<1, 2>(),
           "hold: seconds for which an advertisement is valid.")
      .def("exchanged", &RouteLearner::record_round_trip,
           "Record the round trip of an advertisement in seconds, or None if it failed.")
      .def("receive", &RouteLearner::receive, "Apply a neighbour's advertisement; False when it is malformed.")
      .def("advertisement", &RouteLearner::advertisement, "Return the payload of the advertisement for a neighbour.")
      .def("tick", &RouteLearner::tick, "Expire advertisements that were not renewed.")
      .def("urgent", &RouteLearner::urgent, "Whether a change should be advertised at once. The call clears that flag.")
      .def("stats", &RouteLearner::stats);
}

}  // namespace peercore::bindings
