#include "peercore/node/node.hpp"

#include <algorithm>
#include <array>
#include <initializer_list>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/bindings.hpp"
#include "base/errors.hpp"
#include "node/node_calls.hpp"
#include "node/node_host.hpp"
#include "peercore/node/peer_id.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

py::object checked(PyObject* made) {
  if (made == nullptr) {
    throw py::error_already_set();
  }
  return py::reinterpret_steal<py::object>(made);
}

// None: as much as may wait for the peer is waiting.
py::object or_none(PyObject* made) {
  return made == nullptr && PyErr_Occurred() == nullptr ? py::none() : checked(made);
}

node::Node& node_of(NodeHost& host) {
  if (!host.require_running()) {
    throw py::error_already_set();
  }
  return host.node();
}

node::Peer& peer_of(NodeHost& host, std::string_view peer_id) {
  node::Peer* const peer = host.known(peer_id);
  if (peer == nullptr) {
    throw py::error_already_set();
  }
  return *peer;
}

CircuitCarrier& circuits_of(NodeHost& host) {
  static_cast<void>(node_of(host));
  CircuitCarrier* const circuits = host.circuits();
  if (circuits == nullptr) {
    throw py::error_already_set();
  }
  return *circuits;
}

node::Config read_config(const py::kwargs& given) {
  node::Config config;
  config.acts_later = true;
  const std::array<std::pair<const char*, Seconds*>, 6> times{{{"connection_timeout", &config.connect_timeout},
                                                               {"handshake_timeout", &config.link.handshake_timeout},
                                                               {"keep_alive_interval", &config.link.keep_alive},
                                                               {"answer_timeout", &config.link.answer_within},
                                                               {"max_idle_time", &config.max_idle},
                                                               {"give_up_after", &config.give_up_after}}};
  const std::array<std::pair<const char*, std::size_t*>, 4> counts{
      {{"max_connections_per_peer", &config.max_connections_per_peer},
       {"max_queue_bytes", &config.link.max_queue_bytes},
       {"max_peers", &config.max_peers},
       {"max_links_per_source", &config.max_links_per_source}}};
  if (given.contains("max_message_rate")) {
    config.max_message_rate = given["max_message_rate"].cast<double>();
  }
  if (given.contains("shared_memory")) {
    config.shared_memory = given["shared_memory"].cast<bool>();
  }
  if (given.contains("tls_certificate")) {
    config.tls_certificate = given["tls_certificate"].cast<std::string>();
  }
  for (const auto& [name, field] : times) {
    if (given.contains(name)) {
      *field = Seconds{given[name].cast<double>()};
    }
  }
  for (const auto& [name, field] : counts) {
    if (given.contains(name)) {
      *field = given[name].cast<std::size_t>();
    }
  }
  return config;
}

std::unique_ptr<NodeHost> make(std::shared_ptr<LoopIo> driver, const crypto::KeyPair& identity,
                               const py::object& deliver, const py::kwargs& config) {
  const Seconds linger{config.contains("linger") ? config["linger"].cast<double>() : 0.0};
  auto made = NodeHost::create(std::move(driver), identity, read_config(config), deliver.ptr(), linger);
  if (made == nullptr) {
    throw py::error_already_set();
  }
  return made;
}

py::object request(NodeHost& host, const std::string& peer_id, std::string_view type, const py::object& payload,
                   double timeout, double spin, bool urgent) {
  std::uint64_t number = 0;
  const py::object future = or_none(
      host.request(peer_of(host, peer_id), type, payload.ptr(), Seconds{timeout}, Seconds{spin}, urgent, number));
  return future.is_none() ? future : py::make_tuple(future, number);
}

Py_ssize_t tell(const py::object& self, const std::string& peer_id, std::string_view type, const py::list& payloads,
                const py::object& undo) {
  auto& host = self.cast<NodeHost&>();
  Py_ssize_t next = 0;
  std::vector<link::Place> places;
  if (!host.tell(peer_of(host, peer_id), type, payloads.ptr(), next, undo.is_none() ? nullptr : &places)) {
    throw py::error_already_set();
  }
  if (!places.empty()) {
    undo.attr("append")(py::cpp_function([self, peer_id, places] {
      auto& sender = self.cast<NodeHost&>();
      if (const node::Peer* const peer = sender.running() ? sender.find(peer_id) : nullptr) {
        for (const link::Place& place : places) {
          peer->session->withdraw(place);
        }
      }
    }));
  }
  return next;
}

py::dict peers(NodeHost& host) {
  py::dict found;
  for (const auto& [id, peer] : node_of(host).peers()) {
    if (!peer->endpoint && peer->connections == 0) {
      continue;  // it came by itself and has left: nobody could send it anything
    }
    found[py::str(id)] = peer->endpoint ? peer->endpoint->text() : std::string();
  }
  return found;
}

py::dict links(NodeHost& host) {
  py::dict found;
  for (const auto& [id, peer] : node_of(host).peers()) {
    if (peer->connection != nullptr) {
      const std::optional<Seconds> round_trip = peer->connection->link().round_trip();
      found[py::str(id)] = round_trip ? py::object(py::float_(round_trip->count())) : py::none();
    }
  }
  return found;
}

// The median and the longest of the links, in microseconds; zeros while none is measured.
std::pair<std::uint64_t, std::uint64_t> round_trips(const node::Node& node) {
  std::vector<std::uint64_t> all;
  for (const auto& [id, peer] : node.peers()) {
    if (peer->connection != nullptr && peer->connection->link().round_trip()) {
      all.push_back(static_cast<std::uint64_t>(1e6 * peer->connection->link().round_trip()->count()));
    }
  }
  std::sort(all.begin(), all.end());
  return all.empty() ? std::pair<std::uint64_t, std::uint64_t>() : std::pair(all[all.size() / 2], all.back());
}

py::dict stats(NodeHost& host) {
  node::Node& node = node_of(host);
  const node::Counters& counters = node.counters();
  const link::Counters& links = node.commons().counters();
  CircuitCarrier& circuits = circuits_of(host);
  py::dict all;
  std::size_t linked = 0;
  std::size_t waiting = 0;
  for (const auto& [id, peer] : node.peers()) {
    linked += peer->connection != nullptr ? 1U : 0U;
    waiting += peer->session->waiting_bytes();
  }
  const auto [round_trip, longest_round_trip] = round_trips(node);
  const std::initializer_list<std::pair<const char*, std::uint64_t>> values{
      {"peers", node.peers().size()},
      {"linked", linked},
      {"connections", node.connections()},
      {"handshakes", node.handshakes()},
      {"waiting_bytes", waiting},
      {"memory_bytes", node.commons().memory_bytes()},
      {"round_trip_us", round_trip},
      {"longest_round_trip_us", longest_round_trip},
      {"accepted", counters.accepted},
      {"dialled", counters.dialled},
      {"dials_failed", counters.dials_failed},
      {"links_opened", counters.opened},
      {"links_acquired", counters.acquired},
      {"links_reused", counters.reused},
      {"links_validated", links.validated},
      {"links_released", counters.released},
      {"links_evicted", counters.evicted},
      {"links_lost", counters.lost},
      {"links_left", counters.left},
      {"peers_refused", counters.refused},
      {"peers_slowed", counters.slowed},
      {"peers_given_up", counters.gave_up},
      {"handshakes_cut", counters.handshakes_cut},
      {"handshakes_failed", links.handshakes_failed},
      {"protocol_violations", links.violations},
      {"peers_silent", links.peers_silent},
      {"peers_restarted", links.restarts_seen},
      {"messages_sent", links.messages_sent},
      {"messages_received", links.messages_received},
      {"messages_unreadable", host.unreadable()},
      {"bytes_sent", links.bytes_sent},
      {"bytes_received", links.bytes_received},
      {"circuits_carried", circuits.table().size()},
      {"cells_carried", circuits.carried()},
  };
  for (const auto& [name, value] : values) {
    all[name] = value;
  }
  return all;
}

}  // namespace

NodeHost* host_of(PyObject* object) noexcept {
  static const py::detail::type_info* const type = py::detail::get_type_info(typeid(NodeHost));
  py::detail::type_caster_generic caster(type);  // `cast` would look the type up by its name each time
  return caster.load(object, false) ? static_cast<NodeHost*>(caster.value) : nullptr;
}

void register_node(py::module_& module) {
  register_link_handshake(module);
  register_relay(module);
  register_onion(module);
  py::class_<PendingRequest>(module, "PendingRequest", "A request of a node that waits for its answer.")
      .def("cancel", &PendingRequest::cancel, "Withdraw it.");
  py::class_<NodeHost>(module, "Node", "The native part of a running peercore.Node.")
      .def(py::init(&make), py::arg("driver"), py::arg("identity"), py::arg("deliver"))
      .def_property_readonly("running", &NodeHost::running, "Whether it was neither closed nor inherited by a child.")
      .def(
          "listen",
          [](NodeHost& self, const std::string& address) {
            return value_or_raise(node_of(self).listen(value_or_raise(node::Endpoint::parse(address)))).text();
          },
          py::arg("address"), "Listen there; return the bound address.")
      .def(
          "dial",
          [](NodeHost& self, const std::string& address, const std::string& peer_id) {
            static_cast<void>(node_of(self));
            const node::Endpoint to = value_or_raise(node::Endpoint::parse(address));
            if (to.relay && peer_id.empty()) {
              throw py::value_error("a relay has to be told which peer is wanted: peer_id is missing");
            }
            if (!peer_id.empty()) {
              check(node::check_peer_id(peer_id));
            }
            return checked(self.dial(to, peer_id));
          },
          py::arg("address"), py::arg("peer_id"), "Return a future of the peer's id.")
      .def(
          "add_peer",
          [](NodeHost& self, const std::string& peer_id, const std::string& address) {
            const node::Endpoint endpoint = value_or_raise(node::Endpoint::parse(address));
            static_cast<void>(value_or_raise(node_of(self).add_peer(peer_id, endpoint)));
          },
          py::arg("peer_id"), py::arg("address"), "Remember where a peer is.")
      .def(
          "await_link",
          [](NodeHost& self, const std::string& peer_id) -> py::object {
            node::Peer& peer = peer_of(self, peer_id);
            return peer.connection != nullptr ? py::none() : checked(self.await_link(peer));
          },
          py::arg("peer_id"),
          "Return None if there is a link, else a future that ends as the first attempt to make one does.")
      .def(
          "knows", [](NodeHost& self, const std::string& peer_id) { return node_of(self).find(peer_id) != nullptr; },
          py::arg("peer_id"), "Whether something can be sent to the peer.")
      .def("peers", &peers, "Return a new dict: peer id -> address, empty where none is known.")
      .def("links", &links, "Return a new dict: peer id -> seconds that the last ping took; None before the first.")
      .def("stats", &stats, "Return a new dict of counters.")
      .def(
          "send",
          [](NodeHost& self, const std::string& peer_id, std::string_view type, const py::object& payload,
             bool urgent) { return or_none(self.send(peer_of(self, peer_id), type, payload.ptr(), urgent)); },
          py::arg("peer_id"), py::arg("type"), py::arg("payload"), py::arg("urgent") = false,
          "Return a future that is done when the peer's node has the message; None when its queue is full.")
      .def(
          "send_many",
          [](NodeHost& self, const std::string& peer_id, std::string_view type, const py::list& payloads,
             Py_ssize_t next) {
            const py::object futures = checked(self.send_many(peer_of(self, peer_id), type, payloads.ptr(), next));
            return py::make_tuple(futures, next);
          },
          py::arg("peer_id"), py::arg("type"), py::arg("payloads"), py::arg("next"),
          "Send those from `next` on as far as there is room. Return futures for all of them, and the new `next`.")
      .def("tell", &tell, py::arg("peer_id"), py::arg("type"), py::arg("payloads"), py::arg("undo") = py::none(),
           "Send as many as there is room for, and return how many. Nobody is told whether they arrived. "
           "The list `undo` gets a function that withdraws those that have not left.")
      .def("request", &request, py::arg("peer_id"), py::arg("type"), py::arg("payload"), py::arg("timeout"),
           py::arg("spin") = 0.0, py::arg("urgent") = false,
           "Return a future of the answer and the request's number; None when the queue is full.")
      .def(
          "forget", [](NodeHost& self, std::uint64_t number) { self.forget(number); }, py::arg("request"),
          "Nobody waits for the answer any more.")
      .def(
          "deliver_again",
          [](NodeHost& self, const py::list& messages) {
            static_cast<void>(node_of(self));
            if (!self.deliver_again(messages.ptr())) {
              throw py::error_already_set();
            }
          },
          py::arg("messages"), "Deliver these once more, before all that have come since.")
      .def(
          "hold",
          [](NodeHost& self, std::uint8_t who) {
            constexpr auto kLast = static_cast<std::uint8_t>(node::Node::Hold::all);
            node_of(self).hold(static_cast<node::Node::Hold>(std::min(who, kLast)));
            self.want_batch();
          },
          py::arg("who"), "Ask peers to wait, or to go on: a number of `peercore.node.handlers.Hold`.")
      .def(
          "expect",
          [](NodeHost& self, const std::string& peer_id, bool awaited) {
            node_of(self).expect(peer_of(self, peer_id), awaited);
            self.want_batch();
          },
          py::arg("peer_id"), py::arg("awaited"),
          "Note that an answer is awaited from a peer that comes as a message, or is not awaited any more.")
      .def(
          "room", [](NodeHost& self, const std::string& peer_id) { return checked(self.room(peer_of(self, peer_id))); },
          py::arg("peer_id"), "Return a future that is done when less waits for the peer than now.")
      .def(
          "carry_circuit",
          [](NodeHost& self, const std::string& from, onion::CircuitId from_id, const std::string& to,
             onion::CircuitId to_id, const onion::CircuitKeys& keys) {
            return circuits_of(self).table().add({from, from_id}, {to, to_id}, keys, SystemClock::coarse_monotonic());
          },
          py::arg("sender"), py::arg("id"), py::arg("next"), py::arg("next_id"), py::arg("keys"),
          "Pass on the cells of a circuit from now on, in both directions. False when an id is in use.")
      .def(
          "drop_circuit",
          [](NodeHost& self, const std::string& from, onion::CircuitId id) -> py::object {
            const auto other = circuits_of(self).table().remove(from, id);
            return other ? py::make_tuple(other->peer, other->id) : py::object(py::none());
          },
          py::arg("sender"), py::arg("id"), "Forget a circuit. Return who is on its other side, and the id there.")
      .def(
          "drop_idle_circuits",
          [](NodeHost& self, double silent) {
            onion::CircuitTable& table = circuits_of(self).table();
            table.remove_idle(SystemClock::coarse_monotonic() - Seconds{silent});
            return table.size();
          },
          py::arg("silent"), "Forget those that were silent for so many seconds; return how many are left.")
      .def(
          "pass_cell",
          [](NodeHost& self, const std::string& from, std::string_view cell) {
            self.want_batch();
            return cell.size() == onion::kCellBytes && circuits_of(self).pass(node_of(self), from, cell);
          },
          py::arg("sender"), py::arg("cell"), "Take a cell that came before its circuit. False if there is none.")
      .def(
          "end_circuit",
          [](NodeHost& self, const std::string& peer_id, onion::CircuitId id, onion::CircuitStream& stream,
             const py::object& take) {
            self.set_circuit_taker(take.ptr());
            return circuits_of(self).lines().add(peer_id, id, std::move(stream));
          },
          py::arg("neighbour"), py::arg("id"), py::arg("stream"), py::arg("take"),
          "Return the end of a circuit, which takes the stream over; None if the id is in use. `take` is called, for "
          "all "
          "of them, with lists of (neighbour, id, number, body): frames that answer no question; None for the body of "
          "a "
          "circuit that is of no use any more.")
      .def_static(
          "check_peer",
          [](std::string_view peer_id, std::string_view address) {
            static_cast<void>(value_or_raise(node::Endpoint::parse(address)));
            check(node::check_peer_id(peer_id));
          },
          py::arg("peer_id"), py::arg("address"), "Raise the ValueError that `add_peer` would.")
      .def_static(
          "is_address", [](std::string_view text) { return static_cast<bool>(node::Endpoint::parse(text)); },
          py::arg("text"), "Whether `add_peer` takes it for one.")
      .def(
          "leave",
          [](NodeHost& self) {
            static_cast<void>(node_of(self));
            return checked(self.leave());
          },
          "End every link in good order. Return a future that is done when that has happened.")
      .def(
          "close", [](NodeHost& self) { self.close("this node was stopped"); }, "Cut what is left.");
  if (!register_node_calls(module.ptr(), py::type::of<NodeHost>().ptr())) {
    throw py::error_already_set();
  }
}

}  // namespace peercore::bindings
