#include "queue/queue_engine.hpp"

#include <algorithm>
#include <chrono>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "base/bindings.hpp"
#include "base/gil.hpp"
#include "outbox/lease.hpp"
#include "peercore/queue/payload.hpp"
#include "peercore/queue/retry_policy.hpp"
#include "peercore/storage/ofd_locks.hpp"
#include "peercore/wire/json/value.hpp"
#include "queue/queue_calls.hpp"
#include "queue/queue_messages.hpp"
#include "queue/queue_responses.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using queue::Instant;
using queue::Queue;
using std::chrono::microseconds;
using MaybeGeneration = std::optional<queue::Generation>;

// ---- arguments

// No longer than the calendar: a lease "for ever" must not overflow.
microseconds duration_of(double seconds) {
  const std::chrono::duration<double> calendar = queue::kLatest - queue::kEarliest;
  return std::chrono::duration_cast<microseconds>(std::min(std::chrono::duration<double>(seconds), calendar));
}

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
    throw_error({Errc::invalid_config, std::string(name) + " must be at least 1, got " + std::string(py::repr(value))});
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
  throw_error({Errc::invalid_config, "on_full must be 'error', 'drop_oldest' or 'block', got '" + text + "'"});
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
  throw_error({Errc::invalid_config, "journal_mode must be None, 'delete' or 'wal', got '" + *text + "'"});
}

storage::EngineOptions options_of(const std::string& path, const py::dict& given) {
  storage::EngineOptions options;
  options.path = path;
  options.read_only = given["read_only"].cast<bool>();
  options.private_file = !given.contains("shared_file") || !given["shared_file"].cast<bool>();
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
  config.expiry_watch = given["expiry_watch"].cast<std::shared_ptr<queue::ExpiryWatch>>();
  config.retry.jitter = given["retry_jitter"].cast<double>();
  config.quota.max_payload_bytes = bound_of(given["max_payload_bytes"], "max_payload_bytes");
  config.quota.max_rows_per_recipient = bound_of(given["max_messages_per_recipient"], "max_messages_per_recipient");
  config.quota.max_bytes_per_recipient = bound_of(given["max_bytes_per_recipient"], "max_bytes_per_recipient");
  config.quota.max_rows = bound_of(given["max_messages"], "max_messages");
  config.quota.max_bytes = bound_of(given["max_bytes"], "max_bytes");
  config.quota.on_full = on_full_of(given["on_full"].cast<std::string>());
  check(config.validate());
  return options;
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

std::vector<queue::Delivery> deliveries_of(const py::list& leases) {
  std::vector<queue::Delivery> deliveries;
  deliveries.reserve(leases.size());
  for (const py::handle each : leases) {
    const BoundLease& lease = bound_lease(each);
    std::optional<queue::MessageState> state = lease.row.transform(queue::to_state);
    if (state) {
      state->payload_bytes = static_cast<std::size_t>(lease.bytes);  // the row may have given its payload away
    }
    deliveries.push_back({lease.message_id, py::cast<std::string>(lease.object->owner), std::move(state)});
  }
  return deliveries;
}

// ---- calls

py::tuple import_records(Engine& engine, LoopIo& io, std::vector<std::string> columns, const py::list& rows,
                         Queue::History history) {
  std::vector<queue::Record> records;
  for (const py::handle row : rows) {
    queue::Record& record = records.emplace_back();
    for (const py::handle value : row) {
      record.push_back(raw_value_of(value));
    }
  }
  return engine.write(io, [columns = std::move(columns), records = std::move(records), history = std::move(history)](
                              Queue& queue) { return queue.import(columns, records, history); });
}

// The due retries, and whether scheduled messages are due too. A reader cannot promote those.
Result<std::pair<std::vector<queue::Message>, bool>> read_due(Queue& queue, std::size_t limit, bool include_offline,
                                                              Instant now) {
  auto messages = queue.due(limit, include_offline, now);
  if (!messages) {
    return messages.error();
  }
  const auto can_promote = queue.can_promote(now);
  if (!can_promote) {
    return can_promote.error();
  }
  return std::pair(std::move(messages).value(), can_promote.value());
}

Result<queue::Counts> read_totals(Queue& queue) {
  const auto found = queue.store().stats();
  if (!found) {
    return found.error();
  }
  const queue::Stats& stats = found.value();
  return queue::Counts{{"pending", stats.pending},
                       {"delivered", stats.delivered},
                       {"failed", stats.failed},
                       {"scheduled", stats.scheduled}};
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

[[gnu::cold]] void define_writes(Class& type) {
  type.def("open", [](Engine& engine, LoopIo& io) {
    return engine.write(io, [](Queue& /*queue*/) { return Result<void>(); });
  });
  type.def("set_peer", [](Engine& engine, LoopIo& io, const std::string& peer, bool online, const MaybeTime& at) {
    return engine.write(io, [=, now = instant_of(at)](Queue& queue) { return queue.set_peer(peer, online, now); });
  });
  type.def("peer_online",
           [](Engine& engine, LoopIo& io, const py::object& factory, const std::string& peer, std::size_t limit,
              const std::string& owner, double lease_s, const MaybeTime& at, bool promotes) {
             const Instant now = instant_of(at);
             return engine.write(
                 io,
                 [=, lease = lease_of(owner, lease_s, now)](Queue& queue) {
                   return queue.peer_online(peer, limit, lease, now, promotes);
                 },
                 factory);
           });
  type.def("mark_delivered", [](Engine& engine, LoopIo& io, const std::string& id, const MaybeTime& at,
                                const MaybeGeneration& generation) {
    return engine.write(io,
                        [=, now = instant_of(at)](Queue& queue) { return queue.mark_delivered(id, now, generation); });
  });
  type.def("mark_failed", [](Engine& engine, LoopIo& io, const std::string& id, const std::string& error,
                             const std::string& owner, const MaybeTime& at, double chance, bool as_text, bool give_up,
                             const MaybeGeneration& generation, bool is_refusal) {
    return engine.write(
        io,
        [=, now = instant_of(at)](Queue& queue) {
          return queue.mark_failed(id, error, owner, now, chance, give_up, generation, is_refusal);
        },
        py::bool_(as_text));
  });
  type.def("take_due",
           [](Engine& engine, LoopIo& io, const py::object& factory, const py::object& limit, bool include_offline,
              const std::string& owner, double lease_s, const MaybeTime& at, bool promotes) {
             const Instant now = instant_of(at);
             return engine.write(
                 io,
                 [=, max_count = bound_of(limit, "limit"), lease = lease_of(owner, lease_s, now)](Queue& queue) {
                   return queue.take_due(max_count, include_offline, lease, now, promotes);
                 },
                 factory);
           });
  type.def("promote", [](Engine& engine, LoopIo& io, const MaybeTime& at) {
    return engine.write(io, [now = instant_of(at)](Queue& queue) { return queue.promote(now); });
  });
  type.def("promote_next", [](Engine& engine, LoopIo& io, const MaybeTime& at) {
    return engine.write(io, [now = instant_of(at)](Queue& queue) { return queue.promote_next(now); });
  });
  type.def("expire", [](Engine& engine, LoopIo& io, std::size_t limit, const MaybeTime& at) {
    return engine.write(io, [limit, now = instant_of(at)](Queue& queue) { return queue.expire(limit, now); });
  });
  type.def("cleanup", [](Engine& engine, LoopIo& io, std::int64_t max_age_us, const MaybeTime& at,
                         std::int64_t after_row, std::size_t limit) {
    return engine.write(io, [=, now = instant_of(at)](Queue& queue) {
      return queue.cleanup(microseconds{max_age_us}, {limit, after_row}, now);
    });
  });
  type.def("replay",
           [](Engine& engine, LoopIo& io, const py::dict& filter, std::int64_t expires_at_us, const MaybeTime& at) {
             return engine.write(io, [filter = filter_of(filter), expires_at_us, now = instant_of(at)](Queue& queue) {
               return queue.replay(filter, Instant{microseconds{expires_at_us}}, now);
             });
           });
  type.def("purge", [](Engine& engine, LoopIo& io, const py::dict& filter, std::int64_t after_row, std::size_t limit) {
    return engine.write(
        io, [=, filter = filter_of(filter)](Queue& queue) { return queue.purge(filter, {limit, after_row}); });
  });
  type.def("sweep_orphans", [](Engine& engine, LoopIo& io, std::size_t limit) {
    return engine.write(io, [limit](Queue& queue) { return queue.sweep_orphans(limit); });
  });
  type.def("import_records", import_records);
  type.def("compact", &Engine::compact);
}

[[gnu::cold]] void define_delivery(Class& type) {
  type.def("claim",
           [](Engine& engine, LoopIo& io, const py::object& factory, const std::string& owner, double lease_s,
              std::size_t recipients, std::size_t per_recipient, std::string after,
              const std::map<std::string, bool>& named, bool in_order, const std::vector<std::string>& excluded,
              const std::map<std::string, double>& due_by_s, std::size_t bytes_per_recipient, const MaybeTime& at) {
             queue::ClaimRequest request{
                 owner, duration_of(lease_s), recipients, per_recipient, std::move(after), named, in_order};
             request.bytes_per_recipient = bytes_per_recipient;
             request.excluded.insert(excluded.begin(), excluded.end());
             for (const auto& [recipient, epoch_s] : due_by_s) {
               request.due_by.emplace(recipient, Instant{duration_of(epoch_s)});
             }
             return engine.write(
                 io, [request, now = instant_of(at)](Queue& queue) { return queue.claim(request, now); }, factory);
           });
  type.def("renew", [](Engine& engine, LoopIo& io, const std::string& owner, const std::vector<std::string>& ids,
                       double lease_s, const MaybeTime& at, const std::string& mark) {
    return engine.write(io, [=, now = instant_of(at)](Queue& queue) {
      return queue.renew(owner, ids, duration_of(lease_s), now, mark);
    });
  });
  type.def("complete", [](Engine& engine, LoopIo& io, const py::list& leases, const MaybeTime& at) {
    return engine.write(io, [deliveries = deliveries_of(leases), now = instant_of(at)](Queue& queue) {
      return queue.complete(deliveries, now);
    });
  });
  type.def("postpone",
           [](Engine& engine, LoopIo& io, const std::string& id, const std::string& owner, double delay_s,
              const MaybeTime& at, const MaybeGeneration& generation, const std::string& error, bool is_refusal) {
             return engine.write(io, [=, now = instant_of(at)](Queue& queue) {
               return queue.postpone(id, owner, duration_of(delay_s), now, generation, error, is_refusal);
             });
           });
  type.def("release", [](Engine& engine, LoopIo& io, const std::string& owner, const std::vector<std::string>& ids) {
    return engine.write(io, [=](Queue& queue) { return queue.release(owner, ids); });
  });
}

[[gnu::cold]] void define_reads(Class& type) {
  type.def("pending", [](Engine& engine, LoopIo& io, const py::object& factory, const std::string& recipient,
                         std::size_t limit, const MaybeTime& at) {
    return engine.read(
        io, [=, now = instant_of(at)](Queue& queue) { return queue.pending(recipient, limit, now); }, factory);
  });
  type.def("pending_rows", [](Engine& engine, LoopIo& io, const std::string& recipient, const MaybeTime& at) {
    return engine.read(io, [=, now = instant_of(at)](Queue& queue) { return queue.pending_rows(recipient, now); });
  });
  type.def("fetch", [](Engine& engine, LoopIo& io, const py::object& factory, const std::vector<std::int64_t>& rows,
                       const MaybeTime& at) {
    return engine.read(io, [=, now = instant_of(at)](Queue& queue) { return queue.fetch(rows, now); }, factory);
  });
  type.def("all_pending_rows", [](Engine& engine, LoopIo& io, const std::string& recipient, const MaybeTime& at) {
    return engine.read(io,
                       [=, now = instant_of(at)](Queue& queue) { return queue.pending_rows(recipient, now, true); });
  });
  type.def("fetch_any", [](Engine& engine, LoopIo& io, const py::object& factory, std::int64_t row,
                           const MaybeTime& at) {
    return engine.read(io, [=, now = instant_of(at)](Queue& queue) { return queue.fetch({row}, now, true); }, factory);
  });
  type.def("due", [](Engine& engine, LoopIo& io, const py::object& factory, const py::object& limit,
                     bool include_offline, const MaybeTime& at) {
    return engine.read(
        io,
        [=, max_count = bound_of(limit, "limit"), now = instant_of(at)](Queue& queue) {
          return read_due(queue, max_count, include_offline, now);
        },
        factory);
  });
  type.def("find", [](Engine& engine, LoopIo& io, const py::object& factory, const std::string& id) {
    return engine.read(io, [=](Queue& queue) { return queue.find(id); }, factory);
  });
  type.def("dead", [](Engine& engine, LoopIo& io, const py::object& factory,
                      const std::optional<std::string>& recipient, std::size_t limit) {
    return engine.read(io, [=](Queue& queue) { return queue.store().dead(recipient, limit); }, factory);
  });
  type.def("attempts", [](Engine& engine, LoopIo& io, const std::string& id) {
    return engine.read(io, [=](Queue& queue) { return queue.store().attempts(id); });
  });
  type.def("records", [](Engine& engine, LoopIo& io, const py::tuple& columns, const py::dict& filter,
                         std::int64_t after, std::size_t limit) {
    return engine.read(
        io,
        [filter = filter_of(filter), after, limit](Queue& queue) {
          return queue.store().records(filter, after, limit);
        },
        columns);
  });
  type.def("attempt_records",
           [](Engine& engine, LoopIo& io, const py::tuple& columns, std::int64_t after, std::size_t limit) {
             return engine.read(io, [=](Queue& queue) { return queue.store().attempt_records(after, limit); }, columns);
           });
  type.def("peer_records", [](Engine& engine, LoopIo& io, const py::tuple& columns) {
    return engine.read(io, [](Queue& queue) { return queue.store().peer_records(); }, columns);
  });
  type.def("count", [](Engine& engine, LoopIo& io, const py::dict& filter, std::int64_t after_row) {
    return engine.read(
        io, [=, filter = filter_of(filter)](Queue& queue) { return queue.store().count(filter, after_row); });
  });
  type.def("totals", [](Engine& engine, LoopIo& io) { return engine.read(io, read_totals); });
  type.def("stats", [](Engine& engine, LoopIo& io, const py::object& factory) {
    return engine.read(io, [](Queue& queue) { return queue.store().stats(); }, factory);
  });
}

[[gnu::cold]] void define_expiry_watch(py::module_& module) {
  using queue::ExpiryWatch;
  py::class_<ExpiryWatch, std::shared_ptr<ExpiryWatch>>(module, "ExpiryWatch",
                                                        "Whether expired messages become dead letters, and which did.")
      .def(py::init<>())
      .def("add", &ExpiryWatch::add)
      .def("remove", &ExpiryWatch::remove)
      .def("is_active", &ExpiryWatch::is_active)
      .def("report", &ExpiryWatch::report)
      .def("take", [](ExpiryWatch& watch) -> py::object {
        auto id = watch.take();  // another program may have stored one that is not UTF-8
        return id ? response_to_python(*std::move(id), py::none()) : py::none();
      });
}

// The core's rules that the engine for PostgreSQL applies too.
[[gnu::cold]] void register_queue_rules(py::module_& module) {
  module.def("equal_payloads", wire::json::equal_json_text, py::arg("left"), py::arg("right"),
             "Return whether two JSON texts differ at most in white space and escapes.");
  module.def("has_non_finite", queue::has_non_finite, py::arg("payload"),
             "Return whether a readable payload has the token NaN or Infinity.");
  module.def(
      "is_last_attempt",
      [](std::int64_t retry_count, double max_retries) {
        const queue::Scalar limit{max_retries};
        return queue::is_last_attempt(retry_count, &limit);
      },
      py::arg("retry_count"), py::arg("max_retries"), "Return whether a message's next failure is final.");
  module.def(
      "queue_retry_delay",
      [](std::int64_t retry_count, double jitter, double chance) {
        return Seconds(queue::RetryPolicy{jitter}.delay(retry_count, chance)).count();
      },
      py::arg("retry_count"), py::arg("jitter"), py::arg("chance"),
      "Return the seconds before a message's next attempt. `chance` is a random number from 0 to 1.");
  module.attr("MAX_QUEUE_RETRY_DELAY_S") = Seconds(queue::RetryPolicy::kMaxDelay).count();
}

}  // namespace

[[gnu::cold]] void register_queue_engine(py::module_& module) {
  define_expiry_watch(module);
  module.def(
      "uses_our_sqlite", [](const py::function& connect) { return storage::uses_our_sqlite([&] { connect(); }); },
      py::arg("connect"), "Return whether `connect()` opens a connection with the core's copy of SQLite.");
  module.def("enable_ofd_locks", storage::enable_ofd_locks,
             "Use open file description locks for queue files. Return False if the system has none.");
  Class type(module, "QueueEngine",
             "The offline queue's engine on one file. Calls that give it work return (future, ticket).");
  type.def(py::init([](const std::string& path, const py::dict& options) {
             return std::make_unique<Engine>(options_of(path, options));
           }),
           py::arg("path"), py::arg("options"));
  define_enqueue(type);
  define_writes(type);
  define_delivery(type);
  define_reads(type);
  type.def("close", &Engine::close);
  type.def("finish", &Engine::finish, "Finish what was accepted, close the file, and wait for that.");
  type.def("counters", [](const Engine& engine) {
    return counters_of(engine.usable()->counters(), engine.usable()->queue_counters());
  });
  type.def("take_unreadable", [](const Engine& engine) { return engine.usable()->take_unreadable(); });
  type.def("take_displaced", [](const Engine& engine) { return engine.usable()->take_displaced(); });
  type.def("pause", [](const Engine& engine) {
    // Kept alive while the GIL is released. NOLINTNEXTLINE(performance-unnecessary-copy-initialization)
    const std::shared_ptr<storage::QueueEngine> core = engine.usable();
    const ReleasedGil released;
    core->pause();
  });
  type.def("resume", [](const Engine& engine) { engine.usable()->resume(); });
  module.def("new_message_id", new_message_id,
             "Return a new UUID4 as lower-case text; ids made one after the other are neighbours in order.");
  module.def(
      "withdraw_queue_call", [](LoopIo& io, std::uint64_t ticket) { return QueueCalls::of(io)->withdraw(ticket); },
      "Withdraw a call to an engine. Return True if its work had not begun: it never will.");
  module.def(
      "pending_queue_calls", [](LoopIo& io) { return QueueCalls::of(io)->pending(); },
      "Return how many calls to engines wait for a response on a loop.");
  module.def(
      "plain_json",
      [](py::handle value, bool compact, bool ensure_ascii) {
        const JsonEncoding encoding = ensure_ascii ? JsonEncoding::ascii : JsonEncoding::utf8;
        std::string text;
        return write_json(value.ptr(), compact, text, encoding) ? std::optional(std::move(text)) : std::nullopt;
      },
      py::arg("value"), py::arg("compact"), py::arg("ensure_ascii") = true, py::pos_only(),
      "Return the JSON text of a value made of built-in types, or None where json.dumps has to decide.");
  module.def("is_readable_payload", wire::json::is_json, py::arg("text"),
             "Return whether a text is JSON that the queue reads back.");
  register_queue_rules(module);
  module.attr("WORKER_DIED") = Queue::kWorkerDied;
  module.attr("MESSAGE_EXPIRED") = Queue::kExpired;
  module.attr("LAST_ERROR") = Queue::kLastError;
  module.attr("QUEUE_COUNTERS") = py::tuple(counters_of({}, {}));
  py::list columns;
  for (const char* name : queue::kRecordColumns) {
    columns.append(name);
  }
  module.attr("RECORD_COLUMNS") = py::tuple(columns);
}

}  // namespace peercore::bindings
