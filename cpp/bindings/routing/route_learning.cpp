// peercore._core.RouteLearner: routes that neighbours tell of, put into a HopForwarding's table.
#include "peercore/routing/route_learning.hpp"

#include <cmath>
#include <memory>
#include <string>
#include <utility>

#include "base/bindings.hpp"
#include "routing/multi_hop.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using routing::AdvertisedRoute;
using routing::Advertisement;
using routing::RouteLearning;

/// Thread safety: the GIL. The forwarding is kept alive by the Python object.
class RouteLearner {
 public:
  RouteLearner(HopForwarding& forwarding, double hold)
      : forwarding_(forwarding), core_(forwarding.core().own_id(), {.hold = Seconds{hold}}) {}

  void exchanged(std::string_view neighbour, std::optional<double> seconds) {
    core_.exchanged(neighbour, seconds ? std::optional(Seconds{*seconds}) : std::nullopt, now());
    pass_on();
  }

  bool receive(const py::str& neighbour, const py::handle& payload) {
    const std::string_view name = utf8_of(neighbour.ptr());
    Advertisement said;
    const bool taken = !name.empty() && read(payload, said) && core_.receive(name, said, now());
    pass_on();
    return taken;
  }

  py::dict advertisement(std::string_view neighbour) {
    const Advertisement said = core_.advertise(neighbour, now());
    py::list routes;
    for (const AdvertisedRoute& route : said.routes) {
      const py::object metric = std::isinf(route.metric) ? py::object(py::none()) : py::float_(route.metric);
      routes.append(py::make_tuple(route.destination, route.sequence, metric));
    }
    py::dict payload;
    payload["routes"] = std::move(routes);
    payload["wanted"] = py::cast(said.wanted);
    return payload;
  }

  void tick() {
    core_.tick(now());
    pass_on();
  }

  [[nodiscard]] bool urgent() noexcept { return core_.urgent(); }

  [[nodiscard]] py::dict stats() const {
    py::dict numbers;
    numbers["neighbours"] = core_.neighbours();
    numbers["destinations"] = core_.destinations();
    numbers["refused"] = core_.refused();
    return numbers;
  }

 private:
  [[nodiscard]] Seconds now() const { return forwarding_.now().steady; }

  void pass_on() { forwarding_.core().learn(core_.changes(), forwarding_.now()); }

  // Whoever sends may send anything: whatever is not as `advertisement` has it makes the whole of it malformed.
  [[nodiscard]] static bool read(const py::handle& payload, Advertisement& said) {
    if (!py::isinstance<py::dict>(payload)) {
      return false;
    }
    const auto fields = py::reinterpret_borrow<py::dict>(payload);
    try {
      if (fields.contains("routes")) {
        for (const py::handle row : fields["routes"].cast<std::vector<py::object>>()) {
          const auto [destination, sequence, metric] =
              py::cast<std::tuple<std::string, std::uint64_t, std::optional<double>>>(row);
          said.routes.push_back({destination, sequence, metric.value_or(routing::kUnreachable)});
        }
      }
      if (fields.contains("wanted")) {
        said.wanted = py::cast<std::vector<std::pair<std::string, std::uint64_t>>>(fields["wanted"]);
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

void register_route_learning(py::module_& module) {
  py::class_<RouteLearner>(module, "RouteLearner", "Routes that neighbours tell of, put into a HopForwarding's table.")
      .def(py::init<HopForwarding&, double>(), py::arg("forwarding"), py::arg("hold"), py::keep_alive<1, 2>(),
           "hold: seconds that a neighbour's word is good for.")
      .def("exchanged", &RouteLearner::exchanged,
           "A neighbour took an advertisement after so many seconds, or did not: None.")
      .def("receive", &RouteLearner::receive, "Take in a neighbour's advertisement; False when it is malformed.")
      .def("advertisement", &RouteLearner::advertisement, "Return the payload of what a neighbour is to be told.")
      .def("tick", &RouteLearner::tick, "Forget what was not heard again in time.")
      .def("urgent", &RouteLearner::urgent, "Whether neighbours ought to hear of a change at once. True once.")
      .def("stats", &RouteLearner::stats);
}

}  // namespace peercore::bindings
