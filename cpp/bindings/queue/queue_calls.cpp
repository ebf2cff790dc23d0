#include "queue/queue_calls.hpp"

#include <algorithm>

#include "base/loop_future.hpp"
#include "queue/queue_responses.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

// Never destroyed: its values hold Python objects, and static destructors run after the interpreter is gone.
auto& calls_by_loop() {
  static auto* const calls = new std::unordered_map<const LoopIo*, std::shared_ptr<QueueCalls>>;
  return *calls;
}

// SQLite's names for the ways in which a write finds no room: no block, no quota, no inode for the journal.
const char* sqlite_name_of(Errc code) noexcept {
  switch (code) {
    case Errc::store_full:
      return "SQLITE_FULL";
    case Errc::store_io:
      return "SQLITE_IOERR";
    case Errc::store_cannot_open:
      return "SQLITE_CANTOPEN";
    default:
      return nullptr;
  }
}

void resolve(const py::object& future, Result<storage::Response>& response, const py::object& context) {
  const char* sqlite_name = response ? nullptr : sqlite_name_of(response.error().code);
  try {
    set_future_result(future.ptr(), response_to_python(value_or_raise(std::move(response)), context).ptr());
  } catch (const py::error_already_set& error) {
    if (sqlite_name != nullptr) {
      py::setattr(error.value(), "sqlite_errorname", py::str(sqlite_name));  // as sqlite3 does
    }
    set_future_exception(future.ptr(), error.value().ptr());
  }
}

}  // namespace

// Holds no Python object, because an engine's thread may drop the last reference to it.
class QueueCalls::InboxSink final : public storage::CompletionSink {
 public:
  InboxSink(std::shared_ptr<net::Inbox> inbox, std::weak_ptr<QueueCalls> owner) noexcept
      : inbox_(std::move(inbox)), owner_(std::move(owner)) {}

  void complete(std::uint64_t ticket, Result<storage::Response> response) override {
    const MutexLock lock(mutex_);
    batch_.emplace_back(ticket, std::move(response));
  }

  // One item for a whole transaction, so that its callers wake together and share the next one too.
  void flush() override {
    const MutexLock lock(mutex_);
    inbox_->post([owner = owner_, batch = std::exchange(batch_, {})]() mutable {
      if (const std::shared_ptr<QueueCalls> calls = owner.lock()) {
        calls->arrived_.push_back(std::move(batch));
      }
    });
  }

 private:
  std::shared_ptr<net::Inbox> inbox_;
  std::weak_ptr<QueueCalls> owner_;
  Mutex mutex_;
  Responses batch_ PEERCORE_GUARDED_BY(mutex_);
};

std::shared_ptr<QueueCalls> QueueCalls::of(LoopIo& io) {
  std::shared_ptr<QueueCalls>& calls = calls_by_loop()[&io];
  if (calls == nullptr) {
    calls = std::make_shared<QueueCalls>(io);
    calls->sink_ = std::make_shared<InboxSink>(io.io().inbox(), calls);
    io.add_client(*calls);
  }
  return calls;
}

py::tuple QueueCalls::submit(const std::shared_ptr<storage::QueueEngine>& engine, py::object context,
                             const Start& start) {
  static std::uint64_t last_ticket = 0;  // guarded by the GIL
  const py::object future = steal_or_raise(io_.new_future());
  if (std::find(batching_.begin(), batching_.end(), engine) == batching_.end()) {
    batching_.push_back(engine);
    engine->begin_burst();
    io_.want_batch();
  }
  const std::uint64_t ticket = ++last_ticket;
  pending_.emplace(ticket, Call{future, std::move(context), start(sink_, ticket)});
  return py::make_tuple(future, ticket);
}

bool QueueCalls::withdraw(std::uint64_t ticket) {
  const auto found = pending_.find(ticket);
  if (found == pending_.end() || found->second.job == nullptr || !found->second.job->withdraw()) {
    return false;
  }
  const auto removed = pending_.extract(found);  // destroyed outside the table: that may run Python code
  return true;
}

bool QueueCalls::after_turn() {
  const std::shared_ptr<QueueCalls> self = shared_from_this();  // conversions run Python code, which may close the loop
  for (Responses& batch : std::exchange(arrived_, {})) {
    for (auto& [ticket, response] : batch) {
      const auto call = pending_.extract(ticket);
      if (call && !is_future_done(call.mapped().future.ptr())) {
        resolve(call.mapped().future, response, call.mapped().context);
      }
    }
  }
  return true;
}

void QueueCalls::after_batch() noexcept {
  for (const std::shared_ptr<storage::QueueEngine>& engine : std::exchange(batching_, {})) {
    if (io_.io().forked()) {
      net::leak_in_child(engine);  // its lock may be held by a thread that the child does not have
    } else {
      engine->end_burst();
    }
  }
}

void QueueCalls::on_close() noexcept {
  after_batch();
  const auto self = calls_by_loop().extract(&io_);
}

}  // namespace peercore::bindings
