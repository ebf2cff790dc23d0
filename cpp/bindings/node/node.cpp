#include "peercore/node/node.hpp"

#include <algorithm>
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

// None: the peer's send queue is full.
py::object or_none(PyObject* made) {
  return made == nullptr && PyErr_Occurred() == nullptr ? py::none() : steal_or_raise(made);
}

node::Node& node_of(NodeHost& host) {
  throw_unless(host.require_running());
  return host.node();
}

node::Peer& peer_of(NodeHost& host, std::string_view peer_id) {
  node::Peer* const peer = host.require_peer(peer_id);
  throw_unless(peer != nullptr);
  return *peer;
}

node::Config read_config(const py::kwargs& given) {
  const auto seconds = [&](const char* name) { return Seconds{given[name].cast<double>()}; };
  node::Config config;
  config.defers_acks = true;
  config.connect_timeout = config.link.handshake_timeout = seconds("connection_timeout");
  config.link.keep_alive = seconds("keep_alive_interval");
  config.link.answer_within = seconds("answer_timeout");
  config.max_idle = seconds("max_idle_time");
  config.give_up_after = seconds("give_up_after");
  config.max_connections_per_peer = given["max_connections_per_peer"].cast<std::size_t>();
  config.link.max_queue_bytes = given["max_queue_bytes"].cast<std::size_t>();
  config.link.senders_wait = given["senders_wait"].cast<bool>();
  config.max_peers = given["max_peers"].cast<std::size_t>();
  config.max_links_per_source = given["max_links_per_source"].cast<std::size_t>();
  config.max_message_rate = given["max_message_rate"].cast<double>();
  config.link.max_bandwidth = given["max_bandwidth"].cast<double>();
  config.link.shared_compression = given["shared_compression"].cast<bool>();
  config.shared_memory = given["shared_memory"].cast<bool>();
  config.tls_certificate = given["tls_certificate"].cast<std::string>();
  if (const auto key = given["network_key"].cast<std::string_view>(); !key.empty()) {
    auto& bytes = config.network_key.emplace().bytes;
    std::copy_n(key.begin(), std::min(key.size(), bytes.size()), bytes.begin());
  }
  return config;
}

std::unique_ptr<NodeHost> make(std::shared_ptr<LoopIo> driver, const crypto::KeyPair& identity,
                               const py::object& deliver, const py::object& on_link, const py::object& connector,
                               const py::kwargs& config) {
  const Seconds linger{config["linger"].cast<double>()};
  auto made = NodeHost::create(std::move(driver), identity, read_config(config), deliver.ptr(), on_link.ptr(),
                               connector.ptr(), linger);
  throw_unless(made != nullptr);
  return made;
}

constexpr auto kNormal = static_cast<std::size_t>(link::Priority::normal);

MessageOptions options_of(std::size_t priority, bool compress, bool waits = true) noexcept {
  return {static_cast<link::Priority>(std::min(priority, bandwidth::kPriorities - 1)), compress, waits};
}

py::object request(NodeHost& host, const std::string& peer_id, std::string_view type, const py::object& payload,
                   double timeout, double spin, std::size_t priority, bool compress) {
  std::uint64_t number = 0;
  const py::object future = or_none(host.request(peer_of(host, peer_id), type, payload.ptr(), Seconds{timeout},
                                                 Seconds{spin}, options_of(priority, compress), number));
  return future.is_none() ? future : py::make_tuple(future, number);
}

Py_ssize_t send_nowait(const py::object& self, const std::string& peer_id, std::string_view type,
                       const py::list& payloads, const py::object& undo) {
  auto& host = self.cast<NodeHost&>();
  Py_ssize_t next = 0;
  std::vector<link::Place> places;
  throw_unless(
      host.send_nowait(peer_of(host, peer_id), type, payloads.ptr(), next, undo.is_none() ? nullptr : &places));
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
      continue;  // no address and no link: it cannot be reached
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

// The median and the maximum over the links, in microseconds; zeros while none is measured.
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
  const link::Counters& links = node.link_context().counters();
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
      {"memory_bytes", node.link_context().memory_bytes()},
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
  };
  for (const auto& [name, value] : values) {
    all[name] = value;
  }
  if (const node::Relay* const relay = node.relay()) {
    all["relay_reservations"] = relay->reservations();
    all["relay_passages"] = relay->connections();
    all["relay_refused"] = relay->counters().refused;
    all["relay_bytes"] = relay->counters().bytes;
  }
  return all;
}

}  // namespace

NodeHost& running(NodeHost& host) {
  throw_unless(host.require_running());
  host.want_batch();
  return host;
}

NodeHost* host_of(PyObject* object) noexcept {
  static const py::detail::type_info* const type = py::detail::get_type_info(typeid(NodeHost));
  py::detail::type_caster_generic caster(type);  // `cast` would look the type up by its name each time
  return caster.load(object, false) ? static_cast<NodeHost*>(caster.value) : nullptr;
}

void register_node_connector(py::module_& module);
void register_node_protocol(py::module_& module);
void register_bandwidth(py::module_& module);

[[gnu::cold]] void register_node(py::module_& module) {
  register_relay(module);
  const py::class_<ReceiveHook, std::shared_ptr<ReceiveHook>> hook_class(
      module, "ReceiveHook", "Native code that may handle a node's messages before they are decoded.");
  register_onion(module);
  py::class_<PendingRequest>(module, "PendingRequest", "A request of a node that waits for its response.")
      .def("cancel", &PendingRequest::cancel, "Withdraw it.");
  py::class_<NodeHost>(module, "Node", "The native part of a running peercore.Node.")
      .def(py::init(&make), py::arg("driver"), py::arg("identity"), py::arg("deliver"), py::arg("on_link"),
           py::arg("connector"))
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
            const node::Endpoint to = value_or_raise(node::Endpoint::parse_any(address));
            if (to.relay && peer_id.empty()) {
              throw py::value_error("peer_id is missing: pass it to dial a peer through a relay");
            }
            if (!peer_id.empty()) {
              check(node::check_peer_id(peer_id));
            }
            return steal_or_raise(self.dial(to, peer_id));
          },
          py::arg("address"), py::arg("peer_id"), "Return a future of the peer's id.")
      .def(
          "await_link",
          [](NodeHost& self, const std::string& peer_id) -> py::object {
            node::Peer& peer = peer_of(self, peer_id);
            return peer.connection != nullptr ? py::none() : steal_or_raise(self.await_link(peer));
          },
          py::arg("peer_id"),
          "Return None if there is a link, else a future that ends as the first attempt to make one does.")
      .def(
          "knows",
          [](NodeHost& self, const std::string& peer_id) {
            static_cast<void>(node_of(self));
            return self.find(peer_id) != nullptr;
          },
          py::arg("peer_id"), "Whether something can be sent to the peer.")
      .def("peers", &peers, "Return a new dict: peer id -> address, empty where none is known.")
      .def("links", &links, "Return a new dict: peer id -> seconds that the last ping took; None before the first.")
      .def("stats", &stats, "Return a new dict of counters.")
      .def(
          "send",
          [](NodeHost& self, const std::string& peer_id, std::string_view type, const py::object& payload,
             std::size_t priority, bool compress, double deadline) {
            return or_none(self.send(peer_of(self, peer_id), type, payload.ptr(), options_of(priority, compress),
                                     Seconds{deadline}));
          },
          py::arg("peer_id"), py::arg("type"), py::arg("payload"), py::arg("priority") = kNormal,
          py::arg("compress") = true, py::arg("deadline") = Seconds::max().count(),
          "Return a future that is done when the peer's node has the message; None when its queue is full.")
      .def(
          "send_many",
          [](NodeHost& self, const std::string& peer_id, std::string_view type, const py::list& payloads,
             Py_ssize_t next, std::size_t priority, bool compress, bool waits) {
            const py::object futures = steal_or_raise(self.send_many(peer_of(self, peer_id), type, payloads.ptr(), next,
                                                                     options_of(priority, compress, waits)));
            return py::make_tuple(futures, next);
          },
          py::arg("peer_id"), py::arg("type"), py::arg("payloads"), py::arg("next"), py::arg("priority"),
          py::arg("compress"), py::arg("waits"),
          "Send those from `next` on as far as there is room. Return futures for all of them, and the new `next`.")
      .def("send_nowait", &send_nowait, py::arg("peer_id"), py::arg("type"), py::arg("payloads"),
           py::arg("undo") = py::none(),
           "Send as many as there is room for, without futures; return how many. "
           "The list `undo` gets a function that withdraws those that have not left.")
      .def("request", &request, py::arg("peer_id"), py::arg("type"), py::arg("payload"), py::arg("timeout"),
           py::arg("spin") = 0.0, py::arg("priority") = kNormal, py::arg("compress") = true,
           "Return a future of the response and the request's number; None when the queue is full.")
      .def(
          "forget", [](NodeHost& self, std::uint64_t number) { self.forget(number); }, py::arg("request"),
          "Stop waiting for the response, and withdraw the request if possible.")
      .def(
          "deliver_again",
          [](NodeHost& self, const py::list& messages) {
            static_cast<void>(node_of(self));
            self.deliver_again(messages.ptr());
          },
          py::arg("messages"), "Deliver these again, ahead of newer messages.")
      .def(
          "hold",
          [](NodeHost& self, std::uint8_t who) {
            constexpr auto kLast = static_cast<std::uint8_t>(node::Node::Hold::all);
            node_of(self).hold(static_cast<node::Node::Hold>(std::min(who, kLast)));
            self.want_batch();
          },
          py::arg("who"), "Set the level of backpressure: a number of `peercore.node.handlers.Hold`.")
      .def(
          "expect",
          [](NodeHost& self, const std::string& peer_id, bool awaited) {
            node::Peer* const peer = node_of(self).find(peer_id);  // also one that was removed meanwhile
            self.node().expect(peer != nullptr ? *peer : peer_of(self, peer_id), awaited);
            self.want_batch();
          },
          py::arg("peer_id"), py::arg("awaited"),
          "Start or stop expecting a response that arrives as a one-way message.")
      .def(
          "room",
          [](NodeHost& self, const std::string& peer_id) { return steal_or_raise(self.room(peer_of(self, peer_id))); },
          py::arg("peer_id"), "Return a future that is done when the peer's send queue has shrunk.")
      .def(
          "remove_peer",
          [](NodeHost& self, const std::string& peer_id) {
            const bool is_known = node_of(self).find(peer_id) != nullptr;
            return (is_known || self.node().relay() != nullptr) && self.remove_peer(peer_id);
          },
          py::arg("peer_id"), "Forget a peer's address. If `allow` refuses it, end its links and return True.")
      .def(
          "add_hook",
          [](NodeHost& self, std::shared_ptr<ReceiveHook> hook) {
            static_cast<void>(node_of(self));
            if (hook->host != nullptr) {
              throw py::value_error("this hook has been added to a node already: make a new one");
            }
            self.add_hook(std::move(hook));
          },
          py::arg("hook").none(false), "Show the hook every message, until it is removed or the node closes.")
      .def("remove_hook", &NodeHost::remove_hook, py::arg("hook"), "Undo `add_hook`.")
      .def_static(
          "check_peer_id", [](std::string_view peer_id) { check(node::check_peer_id(peer_id)); }, py::arg("peer_id"),
          "Raise ValueError for what is no peer id.")
      .def_static(
          "check_address",
          [](std::string_view text) { static_cast<void>(value_or_raise(node::Endpoint::parse(text))); },
          py::arg("text"), "Raise ValueError unless it is an address of a native scheme.")
      .def_static(
          "is_address", [](std::string_view text) { return static_cast<bool>(node::Endpoint::parse(text)); },
          py::arg("text"), "Whether it is an address of a native scheme.")
      .def(
          "leave",
          [](NodeHost& self) {
            static_cast<void>(node_of(self));
            return steal_or_raise(self.leave());
          },
          "Close every link gracefully. Return a future that is done when that has happened.")
      .def("close", [](NodeHost& self) { self.close("this node was stopped"); }, "Cut every connection.");
  register_node_connector(module);
  register_node_protocol(module);
  register_bandwidth(module);
  throw_unless(register_node_calls(module.ptr(), py::type::of<NodeHost>().ptr()));
}

}  // namespace peercore::bindings
