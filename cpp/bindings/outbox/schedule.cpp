#include "outbox/schedule.hpp"

#include <algorithm>
#include <string>
#include <unordered_set>
#include <utility>
#include <vector>

#include "outbox/lease.hpp"
#include "queue/claimed_rows.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using outbox::Leases;
using outbox::RecipientId;
using Self = BoundSchedule;

// Python's limits may be huge, and the core multiplies two of them.
outbox::Count count_of(double limit) { return static_cast<outbox::Count>(std::clamp(limit, 1.0, 0x1p30)); }

std::vector<py::object> objects_of(const Leases& leases) {
  std::vector<py::object> objects;
  objects.reserve(leases.size());
  for (const outbox::Lease* const lease : leases) {
    objects.push_back(py::reinterpret_borrow<py::object>(object_of(*lease)));
  }
  return objects;
}

Leases leases_in(const py::list& objects) {
  Leases leases;
  leases.reserve(objects.size());
  for (const py::handle object : objects) {
    leases.push_back(&bound_lease(object));
  }
  return leases;
}

template <class Predicate>
std::vector<py::object> leases_where(const Self& self, Predicate is_wanted) {
  Leases leases;
  for (const auto& each : self.core.leases()) {
    if (is_wanted(*each.first)) {
      leases.push_back(each.first);
    }
  }
  return objects_of(leases);
}

std::unordered_set<std::string> message_keys(py::handle message_ids) {
  std::unordered_set<std::string> keys;
  for (const py::handle id : message_ids) {
    keys.insert(message_key(id));
  }
  return keys;
}

// Reads a `store.Recall`, whose recipient has this number.
outbox::Recall recall_of(py::handle given, std::optional<RecipientId> recipient) {
  outbox::Recall recall{.recipient = recipient, .offline = given.attr("offline").cast<bool>()};
  if (const py::object ids = given.attr("message_ids"); !ids.is_none()) {
    recall.message_ids = message_keys(ids);
  }
  return recall;
}

std::vector<py::object> recall(Self& self, py::handle given) {
  const py::object key = given.attr("recipient_id");
  const auto recipient = key.is_none() ? std::nullopt : std::optional(self.recipients.number_of(key));
  return objects_of(self.core.recall(recall_of(given, recipient)));
}

bool selects(const Self& self, py::handle given, py::handle lease) {
  const py::object key = given.attr("recipient_id");
  const auto recipient = key.is_none() ? std::nullopt : self.recipients.find(key);
  return (key.is_none() || recipient) && recall_of(given, recipient).matches(bound_lease(lease));
}

py::object begin_claim(Self& self) {
  self.recipients.prune(self.core);
  const outbox::ClaimPlan* const plan = self.core.begin_claim();
  if (plan == nullptr) {
    return py::none();
  }
  const py::dict named;
  for (const auto& [recipient, online_mark] : plan->named) {
    named[self.recipients.key_of(recipient)] = online_mark > 0;
  }
  py::list excluded;
  for (const RecipientId recipient : plan->excluded) {
    excluded.append(self.recipients.key_of(recipient));
  }
  const py::dict due_by;
  for (const auto& [recipient, time] : plan->due_by) {
    due_by[self.recipients.key_of(recipient)] = time.count();
  }
  return py::make_tuple(plan->recipients, plan->per_recipient, plan->after, named, self.core.config().in_order,
                        excluded, due_by, plan->bytes_per_recipient);
}

std::vector<py::object> new_leases(Self& self, py::handle owner, const py::object& messages) {
  std::vector<py::object> leases;
  if (py::isinstance<ClaimedRows>(messages)) {
    auto& claimed = messages.cast<ClaimedRows&>();
    py::object key;
    std::optional<std::string> key_text;  // a recipient's rows are adjacent, and share one key
    for (queue::Message& row : std::exchange(claimed.rows, {})) {
      if (key_text != row.recipient_id) {
        key_text = row.recipient_id;
        key = recipient_to_python(row);
      }
      leases.push_back(new_lease(owner, std::move(row), key, claimed.factory));
    }
  } else {
    for (const py::handle message : messages) {
      leases.push_back(new_lease(owner, message));
    }
  }
  for (const py::object& each : leases) {
    BoundLease& lease = bound_lease(each);
    lease.recipient = self.recipients.number_of(lease.object->recipient_id);
  }
  return leases;
}

// Reads a `store.Claim`, apart from its messages.
outbox::Claim claim_of(py::handle given) {
  outbox::Claim claim{.cursor = given.attr("cursor").cast<std::string>(),
                      .has_corrupt = py::len(given.attr("corrupt")) > 0};
  if (const auto next_due = given.attr("next_due").cast<std::optional<double>>()) {
    claim.next_due = Seconds{*next_due};
  }
  for (const py::handle each : given.attr("suspects")) {
    const auto [id, give_up] = each.cast<std::pair<py::object, bool>>();
    claim.suspects.push_back({message_key(id), give_up, given.attr("repeat_suspects").contains(id)});
  }
  return claim;
}

void require_claim(const Self& self) {
  if (!self.core.is_claiming()) {
    throw std::runtime_error("no claim was begun");
  }
}

std::size_t claimed(Self& self, py::handle given, py::handle owner, double until, double now) {
  outbox::Claim claim = claim_of(given);
  claim.until = Seconds{until};
  const std::vector<py::object> leases = new_leases(self, owner, given.attr("messages"));
  for (const py::object& each : leases) {
    claim.leases.push_back(&bound_lease(each));
  }
  require_claim(self);
  const outbox::Schedule::Claimed result = self.core.claimed(claim, Seconds{now});
  for (const outbox::Lease* const lease : result.added) {
    object_of(*lease).inc_ref();
  }
  for (const py::object& each : objects_of(result.reclaimed)) {
    Py_SETREF(bound_lease(each).object->owner, owner.inc_ref().ptr());
  }
  return result.added.size();
}

auto start(Self& self, double now) {
  const outbox::Schedule::Started started = self.core.start(Seconds{now});
  return std::tuple(objects_of(started.send), objects_of(started.release), started.expired, objects_of(started.cleared),
                    started.is_waiting);
}

// Reads a `settings.Health`.
void note_health(Self& self, py::handle recipient_id, py::handle given, double now) {
  const outbox::Health health{.pause = Seconds{given.attr("pause_s").cast<double>()},
                              .is_stalled = given.attr("is_stalled").cast<std::optional<bool>>(),
                              .is_pause_optional = given.attr("is_pause_optional").cast<bool>(),
                              .ends_with_delivery = given.attr("ends_with_delivery").cast<bool>()};
  self.core.note_health(self.recipients.number_of(recipient_id), health, Seconds{now});
}

void continue_with(Self& self, py::handle object, py::handle message) {
  BoundLease& lease = bound_lease(object);
  self.core.continue_with(lease, message_key(message.attr("message_id")));
  Py_XSETREF(lease.object->message, message.inc_ref().ptr());
}

std::vector<py::object> finished(Self& self, py::handle lease, py::handle outcome) {
  std::vector<py::object> release = objects_of(self.core.finished(bound_lease(lease), outcome_of(outcome)));
  self.release_gone();
  return release;
}

void recorded(Self& self, const py::list& leases) {
  for (outbox::Lease* const lease : leases_in(leases)) {
    static_cast<void>(self.core.finished(*lease, outbox::Outcome::done));  // a delivery holds nothing back
  }
  self.release_gone();
}

auto renewed(Self& self, py::handle owner, const py::list& leases, const py::iterable& kept_ids, double until) {
  const std::unordered_set<std::string> kept_keys = message_keys(kept_ids);
  Leases kept;
  Leases not_kept;
  for (const py::handle each : leases) {
    BoundLease& lease = bound_lease(each);
    if (owner.equal(py::handle(lease.object->owner))) {  // else it was claimed again meanwhile
      (kept_keys.contains(lease.message_id) ? kept : not_kept).push_back(&lease);
    }
  }
  const outbox::Schedule::Lost lost = self.core.renewed(kept, not_kept, Seconds{until});
  auto result = std::tuple(objects_of(lost.cancel), objects_of(lost.release), lost.count);
  self.release_gone();
  return result;
}

using ScheduleClass = py::class_<Self>;

// A method of the core without arguments, whose result needs no conversion.
template <auto Method>
auto of_core(Self& self) {
  return (self.core.*Method)();
}

// One that returns leases.
template <auto Method>
std::vector<py::object> leases_of_core(Self& self) {
  return objects_of((self.core.*Method)());
}

[[gnu::cold]] void define_state(ScheduleClass& type) {
  using Core = outbox::Schedule;
  type.def_property(
      "concurrency", [](const Self& self) { return self.core.config().concurrency; },
      [](Self& self, double concurrency) { self.core.set_concurrency(count_of(concurrency)); });
  type.def_property_readonly("in_flight", of_core<&Core::in_flight>);
  type.def_property_readonly("waiting", of_core<&Core::waiting>);
  type.def_property_readonly("recipients_active", of_core<&Core::recipients_active>);
  type.def("has_prefetched", of_core<&Core::has_prefetched>);
  type.def("is_idle", of_core<&Core::is_idle>);
  type.def("leases", [](const Self& self) { return leases_where(self, [](const outbox::Lease&) { return true; }); });
  type.def("active", [](const Self& self) { return leases_where(self, std::mem_fn(&outbox::Lease::is_active)); });
}

[[gnu::cold]] void define_claiming(ScheduleClass& type) {
  using Core = outbox::Schedule;
  type.def("rescan", of_core<&Core::rescan>);
  type.def("poll", of_core<&Core::poll>);
  type.def("changed", [](Self& self, py::handle recipient_id) {
    const RecipientId recipient = self.recipients.number_of(recipient_id);
    self.core.changed(recipient);
    return !self.core.is_blocked(recipient);
  });
  type.def("came_online",
           [](Self& self, py::handle recipient_id) { self.core.came_online(self.recipients.number_of(recipient_id)); });
  type.def("recall", recall);
  type.def("selects", selects);
  type.def("wants_claim", of_core<&Core::wants_claim>);
  type.def("begin_claim", begin_claim);
  type.def("claim_failed", [](Self& self) {
    require_claim(self);
    self.core.claim_failed();
  });
  type.def("claimed", claimed);
  type.def("sleep_s", [](Self& self, double now) {
    const std::optional<Seconds> time = self.core.time_to_claim(Seconds{now});
    return time ? std::optional(time->count()) : std::nullopt;
  });
}

[[gnu::cold]] void define_sending(ScheduleClass& type) {
  using Core = outbox::Schedule;
  type.def("can_start", of_core<&Core::can_start>);
  type.def("start", start);
  type.def("sent", [](Self& self, py::handle lease, double took_s, bool is_delivered) {
    self.core.sent(bound_lease(lease), Seconds{took_s}, is_delivered);
  });
  type.def("note_health", note_health);
  type.def("end_optional_pauses", of_core<&Core::end_optional_pauses>);
  type.def("may_continue",
           [](const Self& self, py::handle lease) { return self.core.may_continue(bound_lease(lease)); });
  type.def("continue_with", continue_with);
  type.def("finished", finished);
  type.def("add_to_batch", [](Self& self, py::handle lease, bool may_overlap) {
    self.core.add_to_batch(bound_lease(lease), may_overlap);
  });
  type.def("has_batch", of_core<&Core::has_batch>);
  type.def("is_batch_urgent", of_core<&Core::is_batch_urgent>);
  type.def("take_batch", leases_of_core<&Core::take_batch>);
  type.def("recorded", recorded);
  type.def("drain", leases_of_core<&Core::drain>);
  type.def("withdraw_prefetched", leases_of_core<&Core::withdraw_prefetched>);
  type.def("released", [](Self& self, const py::list& leases) {
    self.core.released(leases_in(leases));
    self.release_gone();
  });
  type.def("renewed", renewed);
}

}  // namespace

void BoundSchedule::release_gone() {
  for (const outbox::Lease* const lease : core.take_gone()) {
    object_of(*lease).dec_ref();
  }
}

int BoundSchedule::traverse(visitproc visit, void* arg) const {
  for (const auto& each : core.leases()) {
    Py_VISIT(object_of(*each.first).ptr());
  }
  return recipients.traverse(visit, arg);
}

void BoundSchedule::clear() {
  const outbox::Schedule dropped = std::exchange(core, outbox::Schedule(core.config()));
  for (const auto& each : dropped.leases()) {
    each.first->phase = outbox::Phase::gone;
    object_of(*each.first).dec_ref();
  }
  recipients.clear();
}

[[gnu::cold]] void register_schedule(py::module_& module) {
  register_lease(module);
  ScheduleClass type(module, "Schedule", py::custom_type_setup(&enable_gc<Self>), py::is_final(),
                     "Decides what an outbox sends next, and when it claims more.");
  type.def(py::init([](double concurrency, double per_recipient, bool in_order, double fast_send_s) {
             return std::make_unique<Self>(
                 outbox::Config{count_of(concurrency), count_of(per_recipient), in_order, Seconds{fast_send_s}});
           }),
           py::arg("concurrency"), py::arg("per_recipient"), py::arg("in_order"), py::arg("fast_send_s"));
  define_state(type);
  define_claiming(type);
  define_sending(type);
  register_http_sender(module);
}

}  // namespace peercore::bindings
