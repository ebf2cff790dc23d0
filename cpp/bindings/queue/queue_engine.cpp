#include "queue/queue_engine.hpp"

#include <algorithm>
#include <chrono>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "base/errors.hpp"
#include "peercore/queue/json_text.hpp"
#include "queue/queue_messages.hpp"

namespace peercore::bindings {
namespace {

using queue::Queue;
using std::chrono::microseconds;
using Inbox = LoopInbox;

// No longer than the calendar: a lease "for ever" must not overflow.
microseconds duration_of(double seconds) {
  const std::chrono::duration<double> longest = queue::kLatest - queue::kEarliest;
  return std::chrono::duration_cast<microseconds>(std::min(std::chrono::duration<double>(seconds), longest));
}

// ---- arguments

std::size_t bound_of(const py::object& value, const char* name) {
  if (value.is_none()) {
    return Limits::kUnlimited;
  }
  if (!PyLong_Check(value.ptr())) {
    PyErr_Format(PyExc_TypeError, "%s must be an int or None, not %.200s", name, Py_TYPE(value.ptr())->tp_name);
    throw py::error_already_set();
  }
  const Py_ssize_t number = PyLong_AsSsize_t(value.ptr());
  if (number < 1) {
    PyErr_Clear();
    fail({Errc::invalid_config, std::string(name) + " must be at least 1"});
  }
  return static_cast<std::size_t>(number);
}

queue::OnFull on_full_of(const std::string& text) {
  if (text == "error") {
    return queue::OnFull::error;
  }
  if (text == "drop_oldest") {
    return queue::OnFull::drop_oldest;
  }
  if (text == "block") {
    return queue::OnFull::block;
  }
  fail({Errc::invalid_config, "on_full must be 'error', 'drop_oldest' or 'block', got '" + text + "'"});
}

storage::JournalMode journal_of(const std::optional<std::string>& text) {
  if (!text) {
    return storage::JournalMode::as_found;
  }
  if (*text == "wal") {
    return storage::JournalMode::wal;
  }
  if (*text == "delete") {
    return storage::JournalMode::rollback;
  }
  fail({Errc::invalid_config, "journal_mode must be None, 'delete' or 'wal', got '" + *text + "'"});
}

storage::EngineOptions options_of(const std::string& path, const py::dict& given) {
  storage::EngineOptions options;
  options.path = path;
  options.read_only = given["read_only"].cast<bool>();
  options.journal = journal_of(given["journal_mode"].cast<std::optional<std::string>>());
  options.busy_timeout =
      std::chrono::duration_cast<std::chrono::milliseconds>(duration_of(given["busy_timeout"].cast<double>()));
  options.vfs = given["vfs"].cast<std::string>();
  queue::Config& config = options.queue;
  config.return_expired = given["return_expired"].cast<bool>();
  config.respect_backoff = given["respect_backoff"].cast<bool>();
  config.reopen_final = given["reopen_final"].cast<bool>();
  config.keep_failed = given["keep_failed"].cast<bool>();
  config.return_unreadable = given["raise_on_corrupt"].cast<bool>();
  config.precise_created_at = given["precise_created_at"].cast<bool>();
  config.retry.jitter = given["retry_jitter"].cast<double>();
  config.quota.max_payload_bytes = bound_of(given["max_payload_bytes"], "max_payload_bytes");
  config.quota.max_rows_per_recipient = bound_of(given["max_messages_per_recipient"], "max_messages_per_recipient");
  config.quota.max_bytes_per_recipient = bound_of(given["max_bytes_per_recipient"], "max_bytes_per_recipient");
  config.quota.max_rows = bound_of(given["max_messages"], "max_messages");
  config.quota.max_bytes = bound_of(given["max_bytes"], "max_bytes");
  config.quota.on_full = on_full_of(given["on_full"].cast<std::string>());
  if (auto valid = config.validate(); !valid) {
    fail(valid.error());
  }
  return options;
}

EnqueueRules rules_of(const py::dict& given) {
  return {py::module_::import("peercore.queue.codec"), given["compact_json"].cast<bool>(),
          given["reopen_final"].cast<bool>(), given["on_full"].cast<std::string>() == "block"};
}

queue::Filter filter_of(const py::dict& given) {
  queue::Filter filter;
  filter.status = given["status"].cast<std::optional<std::string>>();
  filter.recipient = given["recipient_id"].cast<std::optional<std::string>>();
  if (const auto before = given["created_before"].cast<MaybeTime>()) {
    filter.created_before = queue::to_text(instant_of(before));
  }
  filter.message_ids = given["message_ids"].cast<std::vector<std::string>>();
  return filter;
}

std::optional<queue::Lease> lease_of(const std::string& owner, double lease_s, Instant now) {
  return owner.empty() ? std::nullopt : std::optional(queue::Lease{owner, queue::to_text(now + duration_of(lease_s))});
}

// ---- calls

py::object import_records(Engine& engine, Inbox& inbox, const py::object& loop, std::vector<std::string> columns,
                          const py::list& rows) {
  std::vector<queue::Record> records;
  for (const py::handle row : rows) {
    queue::Record& record = records.emplace_back();
    for (const py::handle value : row) {
      if (!to_raw(value.ptr(), record.emplace_back())) {
        throw py::error_already_set();
      }
    }
  }
  return engine.write(inbox, loop, pair_from, py::none(),
                      [columns = std::move(columns), records = std::move(records)](Queue& queue) {
                        return queue.import(columns, records);
                      });
}

py::dict counters_of(const storage::EngineCounters& own, const queue::Counters& rules) {
  py::dict dict;
  dict["enqueued"] = rules.enqueued;
  dict["duplicates"] = rules.duplicates;
  dict["delivered"] = rules.delivered;
  dict["retried"] = rules.retried;
  dict["dead"] = rules.dead;
  dict["refused_full"] = rules.refused_full;
  dict["dropped_oldest"] = rules.dropped_oldest;
  dict["blocked"] = own.blocked;
  dict["corrupt"] = own.corrupt;
  dict["commits"] = own.commits;
  dict["largest_batch"] = own.largest_batch;
  dict["busy_waits"] = own.busy_waits;
  dict["cleaned_expired"] = rules.cleaned_expired;
  dict["cleaned_delivered"] = rules.cleaned_delivered;
  dict["cleaned_failed"] = rules.cleaned_failed;
  dict["withdrawn"] = own.withdrawn;
  return dict;
}

using Class = py::class_<Engine>;

void define_changes(Class& type) {
  add_enqueue(type);
  type.def("open", [](Engine& engine, Inbox& inbox, const py::object& loop) {
    return engine.write(inbox, loop, none_from, py::none(), [](Queue& /*queue*/) { return Result<void>(); });
  });
  type.def("set_peer", [](Engine& engine, Inbox& inbox, const py::object& loop, const std::string& peer, bool online,
                          const MaybeTime& at) {
    return engine.write(inbox, loop, none_from, py::none(),
                        [=, now = instant_of(at)](Queue& queue) { return queue.set_peer(peer, online, now); });
  });
  type.def("peer_online", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::object& factory,
                             const std::string& peer, std::size_t limit, const std::string& owner, double lease_s,
                             const MaybeTime& at) {
    const Instant now = instant_of(at);
    return engine.write(inbox, loop, messages_from, factory, [=, lease = lease_of(owner, lease_s, now)](Queue& queue) {
      return queue.peer_online(peer, limit, lease, now);
    });
  });
  type.def("mark_delivered",
           [](Engine& engine, Inbox& inbox, const py::object& loop, const std::string& id, const MaybeTime& at) {
             return engine.write(inbox, loop, bool_from, py::none(),
                                 [=, now = instant_of(at)](Queue& queue) { return queue.mark_delivered(id, now); });
           });
  type.def("mark_failed", [](Engine& engine, Inbox& inbox, const py::object& loop, const std::string& id,
                             const std::string& error, const std::string& owner, const MaybeTime& at, double chance,
                             bool as_text, bool give_up) {
    return engine.write(
        inbox, loop, as_text ? failure_from : retried_from, py::none(),
        [=, now = instant_of(at)](Queue& queue) { return queue.mark_failed(id, error, owner, now, chance, give_up); });
  });
  type.def("take_due", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::object& factory,
                          const py::object& limit, bool include_offline, const std::string& owner, double lease_s,
                          const MaybeTime& at) {
    const Instant now = instant_of(at);
    return engine.write(inbox, loop, messages_from, factory,
                        [=, most = bound_of(limit, "limit"), lease = lease_of(owner, lease_s, now)](Queue& queue) {
                          return queue.take_due(most, include_offline, lease, now);
                        });
  });
  type.def("cleanup", [](Engine& engine, Inbox& inbox, const py::object& loop, std::int64_t max_age_us,
                         std::size_t limit, const MaybeTime& at) {
    return engine.write(inbox, loop, integer_from, py::none(), [=, now = instant_of(at)](Queue& queue) {
      return queue.cleanup(microseconds{max_age_us}, limit, now);
    });
  });
  type.def("replay", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::dict& filter,
                        std::int64_t expires_at_us, const MaybeTime& at) {
    return engine.write(inbox, loop, integer_from, py::none(),
                        [filter = filter_of(filter), expires_at_us, now = instant_of(at)](Queue& queue) {
                          return queue.replay(filter, Instant{microseconds{expires_at_us}}, now);
                        });
  });
  type.def(
      "purge", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::dict& filter, std::size_t limit) {
        return engine.write(inbox, loop, integer_from, py::none(),
                            [filter = filter_of(filter), limit](Queue& queue) { return queue.purge(filter, limit); });
      });
  type.def("sweep_orphans", [](Engine& engine, Inbox& inbox, const py::object& loop, std::size_t limit) {
    return engine.write(inbox, loop, bool_from, py::none(),
                        [limit](Queue& queue) { return queue.sweep_orphans(limit); });
  });
  type.def("import_records", import_records);
  type.def("compact", &Engine::compact);
}

void define_delivery(Class& type) {
  type.def("claim",
           [](Engine& engine, Inbox& inbox, const py::object& loop, const py::object& factory, const std::string& owner,
              double lease_s, std::size_t recipients, std::size_t per_recipient, std::string after,
              const std::map<std::string, bool>& named, bool in_order, const MaybeTime& at) {
             const queue::ClaimRequest request{
                 owner, duration_of(lease_s), recipients, per_recipient, std::move(after), named, in_order};
             return engine.write(inbox, loop, claim_from, factory,
                                 [request, now = instant_of(at)](Queue& queue) { return queue.claim(request, now); });
           });
  type.def("renew", [](Engine& engine, Inbox& inbox, const py::object& loop, const std::string& owner,
                       const std::vector<std::string>& ids, double lease_s, const MaybeTime& at, bool alone) {
    return engine.write(inbox, loop, strings_from, py::none(), [=, now = instant_of(at)](Queue& queue) {
      return queue.renew(owner, ids, duration_of(lease_s), now, alone);
    });
  });
  type.def("release", [](Engine& engine, Inbox& inbox, const py::object& loop, const std::string& owner,
                         const std::vector<std::string>& ids) {
    return engine.write(inbox, loop, integer_from, py::none(), [=](Queue& queue) { return queue.release(owner, ids); });
  });
}

void define_looks(Class& type) {
  type.def("pending", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::object& factory,
                         const std::string& recipient, std::size_t limit, const MaybeTime& at) {
    return engine.read(inbox, loop, messages_from, factory,
                       [=, now = instant_of(at)](Queue& queue) { return queue.pending(recipient, limit, now); });
  });
  type.def("pending_rows",
           [](Engine& engine, Inbox& inbox, const py::object& loop, const std::string& recipient, const MaybeTime& at) {
             return engine.read(inbox, loop, integers_from, py::none(),
                                [=, now = instant_of(at)](Queue& queue) { return queue.pending_rows(recipient, now); });
           });
  type.def("fetch", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::object& factory,
                       const std::vector<std::int64_t>& rows, const MaybeTime& at) {
    return engine.read(inbox, loop, messages_from, factory,
                       [=, now = instant_of(at)](Queue& queue) { return queue.fetch(rows, now); });
  });
  type.def("due", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::object& factory,
                     const py::object& limit, bool include_offline, const MaybeTime& at) {
    return engine.read(inbox, loop, messages_from, factory,
                       [=, most = bound_of(limit, "limit"), now = instant_of(at)](Queue& queue) {
                         return queue.due(most, include_offline, now);
                       });
  });
  type.def("find",
           [](Engine& engine, Inbox& inbox, const py::object& loop, const py::object& factory, const std::string& id) {
             return engine.read(inbox, loop, message_from, factory, [=](Queue& queue) { return queue.find(id); });
           });
  type.def("dead", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::object& factory,
                      const std::optional<std::string>& recipient, std::size_t limit) {
    return engine.read(inbox, loop, messages_from, factory,
                       [=](Queue& queue) { return queue.store().dead(recipient, limit); });
  });
  type.def("attempts", [](Engine& engine, Inbox& inbox, const py::object& loop, const std::string& id) {
    return engine.read(inbox, loop, attempts_from, py::none(),
                       [=](Queue& queue) { return queue.store().attempts(id); });
  });
  type.def("records", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::tuple& columns,
                         const py::dict& filter, std::int64_t after, std::size_t limit) {
    return engine.read(inbox, loop, records_from, columns, [filter = filter_of(filter), after, limit](Queue& queue) {
      return queue.store().records(filter, after, limit);
    });
  });
  type.def("count", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::dict& filter) {
    return engine.read(inbox, loop, counts_from, py::none(),
                       [filter = filter_of(filter)](Queue& queue) { return queue.store().count(filter); });
  });
  type.def("stats", [](Engine& engine, Inbox& inbox, const py::object& loop, const py::object& factory) {
    return engine.read(inbox, loop, stats_from, factory, [](Queue& queue) { return queue.store().stats(); });
  });
}

}  // namespace

void register_queue_engine(py::module_& module) {
  Class type(module, "QueueEngine",
             "The offline queue's engine on one file. Calls that hand it work return (future, ticket).");
  type.def(py::init([](const std::string& path, const py::dict& options) {
             return std::make_unique<Engine>(options_of(path, options), rules_of(options));
           }),
           py::arg("path"), py::arg("options"));
  define_changes(type);
  define_delivery(type);
  define_looks(type);
  type.def("close", &Engine::close);
  type.def("finish", &Engine::finish, "Finish what was accepted, close the file, and wait for that.");
  type.def("counters", [](const Engine& engine) {
    return counters_of(engine.usable()->counters(), engine.usable()->queue_counters());
  });
  type.def("take_unreadable", [](const Engine& engine) { return engine.usable()->take_unreadable(); });
  type.def("pause", [](const Engine& engine) {
    // Kept alive while the GIL is released. NOLINTNEXTLINE(performance-unnecessary-copy-initialization)
    const std::shared_ptr<storage::QueueEngine> core = engine.usable();
    const ReleasedGil released;
    core->pause();
  });
  type.def("resume", [](const Engine& engine) { engine.usable()->resume(); });
  module.def("new_message_id", new_message_id,
             "Return a new UUID4 as lower-case text; ids made one after the other are neighbours in order.");
  module.def("is_readable_payload", queue::is_json, py::arg("text"),
             "Return whether a text is JSON that the queue reads back.");
  module.attr("WORKER_DIED") = Queue::kWorkerDied;
  module.attr("QUEUE_COUNTERS") = py::tuple(counters_of({}, {}));
  py::list columns;
  for (const char* name : queue::kRecordColumns) {
    columns.append(name);
  }
  module.attr("RECORD_COLUMNS") = py::tuple(columns);
}

}  // namespace peercore::bindings
