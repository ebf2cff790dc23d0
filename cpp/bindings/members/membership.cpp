#include "members/membership.hpp"

#include <charconv>
#include <memory>
#include <string>

#include "peercore/base/hex.hpp"
#include "peercore/members/membership.hpp"

/// In Python an id is 64 hexadecimal digits.
template <>
struct pybind11::detail::type_caster<peercore::members::Id> {
  PYBIND11_TYPE_CASTER(peercore::members::Id, const_name("str"));

  bool load(handle source, bool /*convert*/) {
    const auto text = source.cast<std::string>();
    const char* at = text.data();
    for (std::uint64_t& word : value) {
      if (text.size() != 64 || std::from_chars(at, at + 16, word, 16).ptr != at + 16) {
        throw value_error("a peer id has 64 hexadecimal digits");
      }
      at += 16;
    }
    return true;
  }

  static handle cast(const peercore::members::Id& id, return_value_policy /*policy*/, handle /*parent*/) {
    std::string text(64, '0');
    char* at = text.data();
    for (const std::uint64_t word : id) {
      at = peercore::put_hex<16>(at, word);
    }
    return str(text).release();
  }
};

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using members::Id;
using members::Membership;
using members::RecordPtr;

/// Every record of a decider that Python drives is of this type.
struct PythonRecord : members::Record {
  py::object object;
};

RecordPtr record_from(const py::object& object) {
  if (object.is_none()) {
    return nullptr;
  }
  return std::make_shared<PythonRecord>(
      PythonRecord{{object.attr("peer_id").cast<Id>(), object.attr("rank").cast<std::uint64_t>(),
                    object.attr("version").cast<std::uint32_t>(), py::len(object.attr("addresses")) > 0,
                    object.attr("signed").cast<std::string>()},
                   object});
}

py::object object_of(const RecordPtr& record) {
  return record ? std::static_pointer_cast<const PythonRecord>(record)->object : py::none();
}

Membership make_membership(const py::object& own, double now, const py::object& host) {
  return {{[host](std::string_view bytes) { return record_from(host.attr("open")(py::bytes(bytes))); },
           [host](std::uint64_t other_rank) { return record_from(host.attr("sign")(other_rank)); },
           [host](const Id& id) { return host.attr("keeps")(id).cast<bool>(); }},
          record_from(own),
          Seconds{now}};
}

py::tuple poll(Membership& self) {
  const members::Effects effects = self.poll();
  py::list frames;
  for (const auto& [peer, frame] : effects.frames) {
    frames.append(py::make_tuple(peer, py::bytes(frame)));
  }
  return py::make_tuple(frames, effects.changed, effects.neighbours, effects.dials, effects.overdue,
                        effects.next_poll.count());
}

py::object find(const Membership& self, const Id& id) {
  const members::Member* const member = self.table().find(id);
  if (member == nullptr) {
    return py::none();
  }
  return py::make_tuple(object_of(member->record), static_cast<int>(member->state.status));
}

std::optional<double> round_trip(const Membership& self, const Id& peer) {
  const std::optional<Seconds> time = self.round_trip(peer);
  return time ? std::optional(time->count()) : std::nullopt;
}

py::dict counters(const Membership& self) {
  const Membership::Counters& counts = self.counters();
  return py::dict(py::arg("probes") = counts.probes, py::arg("refutations") = counts.refutations,
                  py::arg("repairs") = counts.repairs);
}

}  // namespace

[[gnu::cold]] void register_membership(py::module_& module) {
  const py::arg peer("peer_id");
  const py::arg record("record");
  py::class_<Membership>(module, "Membership", "The decider behind peercore.members.Members.")
      .def(py::init(&make_membership), py::arg("own"), py::arg("now"), py::arg("host"))
      .def(
          "advance", [](Membership& self, double now) { self.advance(Seconds{now}); }, py::arg("now"))
      .def("poll", &poll)
      .def("on_frame", &Membership::on_frame, peer, py::arg("frame"))
      .def("on_link", &Membership::on_link, peer, py::arg("up"))
      .def("on_refused", &Membership::on_refused, peer)
      .def("on_heard", &Membership::on_heard, peer)
      .def(
          "set_record", [](Membership& self, const py::object& own) { self.set_record(record_from(own)); }, record)
      .def(
          "remember", [](Membership& self, const py::object& other) { self.remember(record_from(other)); }, record)
      .def("expel", &Membership::expel, peer)
      .def("leave", &Membership::leave)
      .def("is_worth_greeting", &Membership::is_worth_greeting, peer)
      .def("greet", &Membership::greet, peer, py::arg("force"))
      .def("set_disconnected", &Membership::set_disconnected, peer, py::arg("is_disconnected"))
      .def("is_disconnected", &Membership::is_disconnected, peer)
      .def("is_in_contact", &Membership::is_in_contact, peer)
      .def("newer_run", [](const Membership& self) { return object_of(self.newer_run()); })
      .def("predecessor", [](const Membership& self) { return object_of(self.predecessor()); })
      .def("has_twin", [](const Membership& self) { return self.own().state.has_twin; })
      .def("resume", &Membership::resume)
      .def("find", &find, peer)
      .def("round_trip", &round_trip, peer)
      .def("counters", &counters);
}

}  // namespace peercore::bindings
