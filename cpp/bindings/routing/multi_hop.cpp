// peercore._core.HopForwarding. The two hot calls are in multi_hop_router.cpp.
#include "routing/multi_hop.hpp"

#include <algorithm>
#include <cmath>
#include <optional>
#include <tuple>
#include <utility>

#include "base/bindings.hpp"
#include "base/byte_view.hpp"
#include "base/datetime.hpp"
#include "peercore/crypto/random.hpp"
#include "wire/json_reader.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using routing::Arrival;
using routing::Forwarding;
using routing::ForwardingConfig;
using routing::HopMessage;
using routing::HopResponse;
using routing::HopStatus;
using routing::Moment;
using routing::Route;

constexpr double kUsPerS = 1e6;

Arrival arrival_of(std::string_view name) {
  for (std::size_t i = 0; i < routing::kArrivals; ++i) {
    if (routing::name_of(static_cast<Arrival>(i)) == name) {
      return static_cast<Arrival>(i);
    }
  }
  throw py::value_error("unknown arrival: " + std::string(name));
}

HopStatus status_of(std::string_view name) {
  for (const HopStatus status : {HopStatus::forwarding, HopStatus::delivered, HopStatus::failed, HopStatus::expired}) {
    if (routing::name_of(status) == name) {
      return status;
    }
  }
  return HopStatus::pending;
}

HopResponse response_of(std::string_view name) {
  return name == "accepted"      ? HopResponse::accepted
         : name == "accepted_ex" ? HopResponse::accepted_ex
         : name == "declined"    ? HopResponse::declined
         : name == "refused"     ? HopResponse::refused
         : name == "error"       ? HopResponse::error
         : name == "unsent"      ? HopResponse::unsent
                                 : HopResponse::unreachable;
}

// As the fields of v1.2's RoutingEntry. A fractional metric stays one.
py::tuple route_of(const std::string& destination, const Route& route) {
  const bool whole = std::isfinite(route.metric) && route.metric == std::trunc(route.metric);
  const Ref metric = Ref::steal(whole ? PyLong_FromDouble(route.metric) : PyFloat_FromDouble(route.metric));
  const Ref updated = Ref::steal(metric ? make_datetime({route.updated_us, 0}) : nullptr);
  if (!updated) {
    throw py::error_already_set();
  }
  return py::make_tuple(destination, route.next_hop, py::handle(metric.get()), route.path.size(), route.path,
                        py::handle(updated.get()), route.direct);
}

// Copying it is much quicker than making the keys. Never freed.
PyObject* zero_stats() {
  py::dict stats;
  for (const char* name : {"messages_forwarded", "messages_delivered", "messages_failed", "messages_expired",
                           "routing_table_size", "queue_size", "forwarded_cache_size", "messages_refused"}) {
    stats[name] = 0;
  }
  for (auto drop = static_cast<std::size_t>(Arrival::duplicate); drop < routing::kArrivals; ++drop) {
    stats[py::str("dropped_" + std::string(routing::name_of(static_cast<Arrival>(drop))))] = 0;
  }
  return stats.release().ptr();
}

py::dict stats_of(HopForwarding& self) {
  static PyObject* const zeros = zero_stats();
  const Forwarding& core = self.core();
  const Forwarding::Counters& counters = core.counters();
  auto stats = py::reinterpret_steal<py::dict>(PyDict_Copy(zeros));
  if (!stats) {
    throw py::error_already_set();
  }
  Py_ssize_t position = 0;
  const auto set_next = [&](std::uint64_t count) {
    if (PyObject* key = nullptr; PyDict_Next(zeros, &position, &key, nullptr) != 0 && count != 0) {
      stats[py::handle(key)] = count;
    }
  };
  const auto add = [&](auto... counts) { (set_next(counts), ...); };
  add(counters.forwarded, counters.delivered, counters.failed, counters.expired, core.routes().size(), core.size(),
      core.passed().size(), counters.refused);
  for (auto drop = static_cast<std::size_t>(Arrival::duplicate); drop < routing::kArrivals; ++drop) {
    add(counters.arrivals.at(drop));
  }
  return stats;
}

std::pair<std::string_view, std::string> receive(HopForwarding& self, const py::object& sender, const py::object& data,
                                                 bool over_link) {
  using From = HopForwarding::From;
  const std::string_view from = utf8_of(sender.ptr());
  const Moment now = self.received_at();
  ReadMessage message;
  if (!self.read(sender.ptr(), data.ptr(), message, over_link ? From::link : From::anywhere)) {
    self.core().count(Arrival::malformed);
    return {routing::name_of(Arrival::malformed), {}};
  }
  std::string id(message.id);
  const Arrival arrival = self.core().receive(message, from, now);
  return {routing::name_of(arrival), std::move(id)};
}

bool read_relayed(HopForwarding& self, PyObject* data, bool over_link, ReadMessage& message) {
  if (!over_link) {
    return self.read(Py_None, data, message);
  }
  return PyBytes_CheckExact(data) &&
         self.read_wire({PyBytes_AS_STRING(data), static_cast<std::size_t>(PyBytes_GET_SIZE(data))}, message);
}

// Stops at the first message that it cannot read, so that no later one overtakes it.
py::list pass_on(HopForwarding& self, const py::list& messages, bool over_link) {
  const Moment now = self.received_at();
  py::list results;
  bool readable = true;
  for (std::size_t i = 0; i < messages.size(); ++i) {  // reading a payload may run code that changes the list
    const py::object data = messages[i];
    ReadMessage message;
    readable = readable && read_relayed(self, data.ptr(), over_link, message);
    const bool relayed = readable && message.final_destination != self.core().own_id();
    // The sender is the last node of the path.
    results.append(relayed ? routing::name_of(self.core().receive(message, {}, now)) : std::string_view(""));
  }
  return results;
}

// An entry of the storage file: the wire's fields, plus status, creation time and retries.
bool restore(HopForwarding& self, const py::dict& wire, std::string_view status, std::int64_t created_us,
             std::int32_t retry_count, std::int32_t max_retries) {
  const Moment now = self.now();
  ReadMessage message;
  if (!self.read(Py_None, wire.ptr(), message, HopForwarding::From::file)) {
    return false;
  }
  if (!message.path.empty() && message.path.back() == self.core().own_id()) {
    message.path = message.path.first(message.path.size() - 1);
  }
  message.status = status_of(status);
  message.created_us = created_us;
  message.retry_count = std::min(retry_count, max_retries - 1);
  message.max_retries = max_retries;
  self.core().restore(std::move(message), now);
  return true;
}

py::tuple take(HopForwarding& self, std::string_view hop, std::size_t max_count, std::size_t max_bytes) {
  py::list ids;
  py::list texts;
  for (const Forwarding::Taken& each : self.core().take(hop, max_count, max_bytes, self.now())) {
    ids.append(py::str(each.id));
    texts.append(py::bytes(each.wire));
  }
  return py::make_tuple(ids, texts);
}

void record_responses(HopForwarding& self, std::string_view hop, const py::list& ids, const py::list& responses) {
  const Moment now = self.now();
  for (std::size_t i = 0; i < std::min(ids.size(), responses.size()); ++i) {
    self.core().settle(hop, utf8_of(ids[i].ptr()), response_of(utf8_of(responses[i].ptr())), now);
  }
}

py::object take_one(HopForwarding& self, std::string_view id) {
  std::string hop;
  const auto taken = self.core().take_one(id, hop, self.now());
  return taken ? py::object(py::make_tuple(hop, py::bytes(taken->wire))) : py::none();
}

bool add_route(HopForwarding& self, std::string_view destination, std::string next_hop, double metric,
               std::vector<std::string> path, bool direct) {
  Route route;
  route.next_hop = std::move(next_hop);
  route.metric = metric;
  route.path = std::move(path);
  route.direct = direct;
  self.core().add_route(destination, std::move(route), self.now());
  return self.core().size() > 0 || !self.direct;
}

py::object route(HopForwarding& self, const py::str& to) {
  const std::string destination(utf8_of(to.ptr()));
  const Route* found = self.core().routes().find(destination);
  return found != nullptr ? py::object(route_of(destination, *found)) : py::none();
}

py::list routes_of(HopForwarding& self) {
  py::list found;
  for (const auto& [destination, routes] : self.core().routes().all()) {
    found.append(route_of(destination, routes.front()));
  }
  return found;
}

// As the fields of v1.2's QueuedMessage, times in microseconds since the epoch, the payload as JSON text.
py::tuple fields_of(const HopMessage& message, const std::string& own_id) {
  py::list path;
  for (const std::string_view node : message.path) {
    path.append(node);
  }
  path.append(own_id);
  return py::make_tuple(message.id, message.original_sender, message.final_destination, message.payload, path,
                        message.hop_count, message.max_hops, message.ttl_s, message.created_us, message.expires_us,
                        message.last_attempt_us, routing::name_of(message.status), message.retry_count,
                        message.max_retries);
}

py::list stored_messages(HopForwarding& self) {
  py::list found;
  for (const HopMessage* message : self.core().messages()) {
    found.append(fields_of(*message, self.core().own_id()));
  }
  return found;
}

py::list message_ids(HopForwarding& self) {
  py::list found;
  for (const HopMessage* message : self.core().messages()) {
    found.append(message->id);
  }
  return found;
}

py::bytes stored_message(HopForwarding& self, std::string_view id) {
  std::string text;
  self.core().append_message(id, text);
  return py::bytes(text);
}

py::dict passed(HopForwarding& self) {
  py::dict found;
  const Moment now = self.now();
  self.core().passed().each([&](std::string_view id, Seconds at) {
    found[py::str(id)] = static_cast<double>(now.wall_us) / kUsPerS - (now.steady - at).count();
  });
  return found;
}

py::list confirmations(HopForwarding& self) {
  py::list found;
  for (const routing::Confirmation& each : self.core().confirmations()) {
    found.append(py::make_tuple(each.id, each.delivered, each.reason));
  }
  return found;
}

py::list gone(HopForwarding& self) {
  py::list found;
  for (const auto& [id, status] : self.core().gone()) {
    found.append(py::make_tuple(id, routing::name_of(status)));
  }
  return found;
}

ForwardingConfig config_of(const py::dict& given) {
  ForwardingConfig config;
  const auto read = [&](const char* name, auto& value) {
    if (given.contains(name)) {
      value = given[name].cast<std::remove_reference_t<decltype(value)>>();
    }
  };
  const auto read_seconds = [&](const char* name, Seconds& value) {
    if (given.contains(name)) {
      value = Seconds{given[name].cast<double>()};
    }
  };
  read("max_queue_size", config.max_queue_size);
  read("default_ttl", config.default_ttl_s);
  read("max_retries", config.max_retries);
  read("max_accepted_sends", config.max_accepted_sends);
  read("clamp_incoming", config.clamp_incoming);
  read("keep_forwarded", config.keep_forwarded);
  read("has_copies", config.has_copies);
  read("sign_confirmations", config.sign_confirmations);
  read("single_attempt", config.single_attempt);
  read("v1_2", config.v1_2);
  read_seconds("confirm_timeout", config.confirm_timeout);
  read_seconds("route_max_age", config.route_max_age);
  read_seconds("remember", config.remember);
  config.hash_key = value_or_raise(crypto::random_hash_key());
  return config;
}

}  // namespace

HopForwarding::HopForwarding(std::string own_id, const ForwardingConfig& config, Ref clock,
                             std::size_t max_payload_bytes)
    : core_(std::move(own_id), config), clock_(std::move(clock)), max_payload_bytes_(max_payload_bytes) {}

Moment HopForwarding::now() const {
  if (clock_.get() == Py_None) {
    return {SystemClock::coarse_monotonic(), static_cast<std::int64_t>(SystemClock().wall().count() * kUsPerS)};
  }
  const double epoch = py::handle(clock_.get())().cast<double>();
  return {Seconds{epoch}, static_cast<std::int64_t>(epoch * kUsPerS)};
}

Moment HopForwarding::received_at() const {
  return clock_.get() == Py_None ? Moment{SystemClock::coarse_monotonic(), SystemClock::coarse_wall().count()} : now();
}

[[gnu::noinline]] void HopForwarding::rekey() {
  core_.rekey(value_or_raise(crypto::random_hash_key()));
  guard_ = net::ForkGuard();
}

HopForwarding* forwarding_of(PyObject* object) {
  return py::isinstance<HopForwarding>(object) ? py::handle(object).cast<HopForwarding*>() : nullptr;
}

[[gnu::cold]] void register_multi_hop(py::module_& module) {
  intern_hop_fields();
  module.def(
      "read_hop_message",
      [](const py::object& text) {
        static PyObject* const payload = PyUnicode_InternFromString("payload");
        const ByteView view(text.ptr());
        return steal_or_raise(view.ok() ? read_json_around(view.bytes(), payload) : nullptr);
      },
      py::arg("text"), "What read_json_body gives, but `payload` is left as it came: its JSON text, in bytes.");
  module.def(
      "base_message_id",
      [](const py::str& id) {
        const routing::ConfirmedId parts = routing::split_id(utf8_of(id.ptr()));
        return parts.confirmed ? py::str(parts.base.data(), parts.base.size()) : id;
      },
      "Return the id that a message was given, without the `~n` that counts how often it was resent.");
  using Self = HopForwarding;
  // Binds a method of the core that takes an id and the time.
  const auto timed = [](auto method) {
    return [method](Self& self, std::string_view id) { return method(self.core(), id, self.now()); };
  };
  py::class_<Self>(module, "HopForwarding", py::custom_type_setup(&enable_gc<Self>),
                   "One node's part in store-and-forward delivery over several hops.")
      .def(py::init([](std::string own_id, const py::dict& config, const py::object& clock,
                       std::size_t max_payload_bytes) {
        return std::make_unique<Self>(std::move(own_id), config_of(config), Ref::share(clock.ptr()), max_payload_bytes);
      }))
      .def_readwrite("direct", &Self::direct, "Whether messages may bypass Python.")
      .def_property(
          "max_queue_size", [](Self& self) { return self.core().config().max_queue_size; },
          [](Self& self, std::int64_t size) { self.core().set_max_queue_size(size); })
      .def_property("default_ttl", &Self::default_ttl_s,
                    [](Self& self, std::int64_t seconds) { self.core().set_default_ttl(seconds); })
      // Messages of the application.
      .def(
          "submit",
          [](Self& self, const py::str& to, const py::object& payload, std::int64_t ttl, bool confirm) {
            const auto submitted = self.submit(utf8_of(to.ptr()), payload.ptr(), ttl, confirm);
            if (!submitted) {
              throw py::error_already_set();
            }
            return std::pair(std::string(submitted->id), std::string(submitted->refusal));
          },
          R"(Queue a message. Return (id, "") or ("", the refusal). confirm: report its end in `confirmations`.)")
      .def(
          "count_refused", [](Self& self) { self.core().count_refused(); },
          "Count a message that the disk queue refused.")
      .def(
          "sign", [](Self& self, std::string_view id, std::string text) { self.core().sign(id, std::move(text)); },
          "Add the sender's signature to a message that was submitted just now, or is one of `unsigned_confirmations`.")
      .def("restore", &restore, "Load a stored message; False if it is invalid.")
      .def(
          "withdraw", [](Self& self, std::string_view id) { self.core().withdraw(id); },
          "Drop a message that could not be stored. It may be received again.")
      .def("copied", timed([](Forwarding& self, std::string_view id, Moment now) { self.copied(id, now); }),
           "Let a message be sent, now that there is a copy of it on disk.")
      // Messages of other nodes.
      .def("receive", &receive, py::arg("sender"), py::arg("data"), py::arg("over_link") = false,
           "Receive any object as a message. Return its outcome, as `stats` names it, and its id. over_link: the "
           "payload may be a JSON text in bytes.")
      .def("pass_on", &pass_on, py::arg("messages"), py::arg("over_link"),
           R"(As `receive` for those that are for other nodes. Return each one's outcome; "" for all that it left. )"
           "over_link: they are JSON texts in bytes.")
      .def(
          "count", [](Self& self, std::string_view arrival) { self.core().count(arrival_of(arrival)); },
          "Count the outcome of a message that was not given to `receive`.")
      .def(
          "handled",
          [](Self& self, std::string_view id, std::string_view how) {
            self.core().handled(id, arrival_of(how), self.now());
          },
          R"(Note that the handler of a "local" message has ended. how: "local", or why the message was not taken.)")
      .def(
          "confirm",
          [](Self& self, const py::str& id, const py::str& by) {
            return self.core().confirm(utf8_of(id.ptr()), utf8_of(by.ptr()), self.now());
          },
          "Note that the node `by` has a message of this node's application; False if there is no such message.")
      .def(
          "unsigned_confirmations", [](Self& self) { return self.core().unsigned_confirmations(); },
          "Return the ids of the confirmations that this node has made since the last call, to sign them.")
      // Next hops.
      .def(
          "serve", [](Self& self) { return self.core().serve(self.now()); },
          "Return the next hops that have something to send. Each is the caller's until `take` returns nothing for it.")
      .def(
          "next_due",
          [](Self& self) {
            const Moment now = self.now();
            return (self.core().next_due(now) - now.steady).count();
          },
          "Return the seconds until `serve` or `tick` has something to do.")
      .def("take", &take,
           "Return the next messages of a hop: their ids, and their JSON texts in bytes. Empty lists release the hop.")
      .def("first_waiting",
           timed([](Forwarding& self, std::string_view hop, Moment now) { return self.first_waiting(hop, now); }),
           "Return the id of the message that `take` would begin with. None releases the hop.")
      .def("take_one", &take_one, "Return (next hop, JSON text in bytes) of one message, out of order, or None.")
      .def("settle", &record_responses,
           R"(Record a hop's response to each message: "accepted", "accepted_ex" (by a native node), "declined" )"
           R"((for now), "refused", "unreachable", "error", or "unsent" if it was cancelled, which is not an )"
           "attempt.")
      .def("release", timed([](Forwarding& self, std::string_view hop, Moment now) { self.release(hop, now); }),
           "Release a hop whose response will not come: its messages are sent again.")
      .def(
          "release_all", [](Self& self) { self.core().release_all(self.now()); },
          "Release every hop, because the tasks that served them are gone.")
      .def(
          "tick", [](Self& self) { self.core().tick(self.now()); },
          "Let messages expire, and send those again that were not confirmed in time.")
      // Routes.
      .def("add_route", &add_route, "Return whether messages may be waiting, here or in a disk queue.")
      .def("remove_route", timed([](Forwarding& self, std::string_view to, Moment now) { self.remove_route(to, now); }),
           "Forget every route to a destination.")
      .def("route", &route, "Return the best route to a destination as the fields of v1.2's RoutingEntry, or None.")
      .def("routes", &routes_of, "Return the best route to each destination, as `route` does.")
      // State.
      .def("messages", &stored_messages,
           "Return the fields of v1.2's QueuedMessage for each message, the oldest first. The payload is a JSON text, "
           "times are microseconds since the epoch.")
      .def("message_ids", &message_ids, "Return the ids of all messages, the oldest first.")
      .def("stored_message", &stored_message,
           "Return one message as the storage file has it: a JSON object, in bytes; empty for an unknown id.")
      .def("passed", &passed, "Return a dict: id -> epoch seconds at which the message passed.")
      .def("confirmations", &confirmations,
           "Return (id, delivered, reason) of the messages that have ended since the last call.")
      .def("gone", &gone,
           "Return (id, status) of the copied messages that were forwarded or ended since the last call.")
      .def("stats", &stats_of)
      .def(
          "version", [](Self& self) { return self.core().version(); },
          "Return a number that changes whenever the storage file would.");
  throw_unless(prepare_datetime() && register_hop_router(module.ptr()));
  register_route_learning(module);
}

}  // namespace peercore::bindings
