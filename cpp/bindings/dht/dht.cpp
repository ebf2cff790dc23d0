#include <fcntl.h>

#include <memory>
#include <optional>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include "base/bindings.hpp"
#include "peercore/base/mutex.hpp"
#include "peercore/base/platform/events.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/dht/server.hpp"
#include "peercore/net/loop_thread.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

py::bytes bytes_of(std::string_view bytes) { return {bytes.data(), bytes.size()}; }

template <class Array>
Array array_of(const py::bytes& bytes) {
  const std::string_view view = bytes;
  Array array{};
  if (view.size() != array.size()) {
    throw py::value_error("expected " + std::to_string(array.size()) + " bytes, got " + std::to_string(view.size()));
  }
  std::copy(view.begin(), view.end(), array.begin());
  return array;
}

std::string_view within(std::size_t max, const std::string& what, std::string_view bytes) {
  if (bytes.size() > max) {
    throw py::value_error(what + " may have " + std::to_string(max) + " bytes, got " + std::to_string(bytes.size()));
  }
  return bytes;
}

// The caller has checked the type and an integer's range.
std::string value_from(const py::handle& value) {
  if (py::isinstance<py::bool_>(value)) {
    return dht::encode_value(value.cast<bool>());
  }
  if (py::isinstance<py::int_>(value)) {
    return value < py::int_(0) ? dht::encode_value(value.cast<std::int64_t>())
                               : dht::encode_value(value.cast<std::uint64_t>());
  }
  if (py::isinstance<py::float_>(value)) {
    return dht::encode_value(value.cast<double>());
  }
  const bool is_text = py::isinstance<py::str>(value);
  const ByteView view = view_of(is_text ? steal_or_raise(PyUnicode_AsUTF8String(value.ptr())) : value);
  const std::string_view bytes = within(dht::kMaxValueBytes, "a DHT value", view.bytes());
  return is_text ? dht::encode_value(dht::Text{bytes}) : dht::encode_value(dht::Bytes{bytes});
}

struct ToPython {
  py::object operator()(dht::Text text) const { return py::str(text.utf8.data(), text.utf8.size()); }
  py::object operator()(dht::Bytes bytes) const { return bytes_of(bytes.data); }
  py::object operator()(auto number) const { return py::cast(number); }
};

py::object to_python(std::string_view value) {
  const auto scalar = dht::decode_value(value);
  return scalar ? std::visit(ToPython{}, *scalar) : py::none();
}

[[noreturn]] void raise_errno() {
  PyErr_SetFromErrno(PyExc_OSError);
  throw py::error_already_set();
}

/// A DHT node on its own thread. Outcomes wait in a list, and `fileno` is readable while there are any.
/// Thread safety: the GIL. It is kept while waiting for the thread, which never blocks.
class DhtHost {
 public:
  DhtHost(int socket, const dht::Config& config) : ready_(platform::Wakeup::create()) {
    FileDescriptor own(ready_.is_open() ? ::fcntl(socket, F_DUPFD_CLOEXEC, 0) : -1);
    if (!own.is_open()) {
      raise_errno();
    }
    thread_ = value_or_raise(net::LoopThread::start());
    Result<void> listening;
    thread_->call([&] {
      server_ = std::make_shared<dht::Server>(thread_->loop(), std::move(own), config,
                                              [this](std::vector<dht::Outcome> more) { add(std::move(more)); });
      if (listening = server_->listen(); !listening) {
        server_.reset();
      }
    });
    check(listening);
  }
  DhtHost(const DhtHost&) = delete;
  DhtHost& operator=(const DhtHost&) = delete;
  ~DhtHost() { close(); }

  [[nodiscard]] int fileno() const noexcept { return ready_.fd(); }

  void join(std::uint64_t ticket, const std::vector<std::pair<std::string, std::uint16_t>>& seeds) {
    std::vector<dht::Endpoint> endpoints;
    for (const auto& [host, port] : seeds) {
      if (const auto endpoint = dht::Endpoint::parse(host, port); endpoint && endpoint->is_unicast()) {
        endpoints.push_back(*endpoint);
      }
    }
    post([this, ticket, endpoints] { server_->join(ticket, endpoints); });
  }

  void start(std::uint64_t ticket, dht::Action action, const py::bytes& key, const py::object& value) {
    dht::Command command{ticket, action, array_of<dht::Id>(key), value.is_none() ? "" : value_from(value)};
    post([this, command = std::move(command)]() mutable { server_->start(std::move(command)); });
  }

  py::list take() {
    py::list all;
    if (guard_.forked()) {
      return all;
    }
    std::vector<dht::Outcome> taken;
    ready_.clear();
    {
      const MutexLock lock(mutex_);
      taken.swap(outcomes_);
    }
    for (const dht::Outcome& outcome : taken) {
      const py::object value = outcome.ticket == dht::Outcome::kClockOffset
                                   ? py::make_tuple(outcome.peer.host(), outcome.peer.port, outcome.offset.count())
                                   : to_python(outcome.value);
      all.append(py::make_tuple(outcome.ticket, outcome.ok, value));
    }
    return all;
  }

  py::dict stats() {
    dht::Counters counters;
    std::size_t contacts = 0, values = 0, bytes = 0;
    require(thread_ != nullptr && thread_->call([&] {
      const dht::Node& node = server_->node();
      counters = node.counters();
      contacts = node.table().size();
      values = node.values().size();
      bytes = node.values().bytes();
    }));
    py::dict all;
    all["contacts"] = contacts;
    all["values"] = values;
    all["stored_bytes"] = bytes;
    all["datagrams_received"] = counters.datagrams_received;
    all["datagrams_sent"] = counters.datagrams_sent;
    all["bytes_received"] = counters.bytes_received;
    all["bytes_sent"] = counters.bytes_sent;
    all["malformed"] = counters.malformed;
    all["stores_refused"] = counters.stores_refused;
    all["lookups"] = counters.lookups;
    all["timeouts"] = counters.timeouts;
    return all;
  }

  void close() {
    if (thread_ != nullptr && !thread_->call([this] { server_.reset(); })) {
      net::leak_in_child(std::move(server_));
    }
    thread_.reset();
  }

 private:
  static void require(bool running) {
    if (!running) {
      throw std::runtime_error("this DHT node was stopped, or belongs to the parent of this process");
    }
  }

  void post(net::Inbox::Item work) { require(thread_ != nullptr && thread_->loop().inbox()->post(std::move(work))); }

  void add(std::vector<dht::Outcome> more) {
    {
      const MutexLock lock(mutex_);
      std::move(more.begin(), more.end(), std::back_inserter(outcomes_));
    }
    ready_.signal();
  }

  net::ForkGuard guard_;
  platform::Wakeup ready_;
  Mutex mutex_;
  std::vector<dht::Outcome> outcomes_ PEERCORE_GUARDED_BY(mutex_);
  std::unique_ptr<net::LoopThread> thread_;  ///< null when closed
  std::shared_ptr<dht::Server> server_;      ///< the thread's
};

std::unique_ptr<DhtHost> make_host(int socket, bool ipv4, bool ipv6, const std::optional<py::bytes>& network_key) {
  dht::Config config{value_or_raise(crypto::random_hash_key()), {}, ipv4, ipv6, {}};
  if (network_key) {
    config.network_key.emplace().bytes = array_of<decltype(crypto::Secret::bytes)>(*network_key);
  }
  (void)dht::key_of({});  // fail here, and not on the thread, if there is no SHA-1
  return std::make_unique<DhtHost>(socket, config);
}

py::tuple with_key(const std::string& value) {
  return py::make_tuple(bytes_of(crypto::view_of(dht::SignedValue::parse(value)->key)), to_python(value));
}

py::list entries_of(const py::bytes& value) {
  py::list entries;
  const std::string encoded = value_from(value);
  if (const auto parsed = dht::SignedValue::parse(encoded)) {
    for (const auto& entry : parsed->entries) {
      entries.append(py::make_tuple(bytes_of(crypto::view_of(entry.owner)), entry.number, bytes_of(entry.body)));
    }
  }
  return entries;
}

[[gnu::cold]] void register_records(py::module_& module) {
  module.def(
      "dht_record_key", [](std::string_view peer_id) { return bytes_of(crypto::view_of(dht::record_key(peer_id))); },
      py::arg("peer_id"), "The key of a peer's record.");
  module.def(
      "dht_page_keys",
      [](std::string_view capability) {
        py::list keys;
        for (std::size_t page = 0; page < dht::kPages; ++page) {
          keys.append(bytes_of(crypto::view_of(dht::page_key(capability, page))));
        }
        return keys;
      },
      py::arg("capability"), "The keys of a capability's provider pages.");
  module.def(
      "dht_sign_record",
      [](const crypto::KeyPair& owner, std::uint64_t number, std::uint64_t expires, const py::bytes& body) {
        const std::string what = "the addresses and capabilities of a record";
        return with_key(dht::sign_record(owner, number, expires, within(dht::kMaxRecordBody, what, body)));
      },
      py::arg("owner"), py::arg("number"), py::arg("expires"), py::arg("body"), "The key and value of a record.");
  module.def(
      "dht_sign_page",
      [](const crypto::KeyPair& owner, std::string_view capability, std::uint64_t expires) {
        return with_key(dht::sign_page(owner, capability, expires));
      },
      py::arg("owner"), py::arg("capability"), py::arg("expires"), "The key and value of a page with one entry.");
  module.def("dht_entries", &entries_of, py::arg("value"),
             "The (public key, number, body) of each entry of a signed value. Checks no signature.");
}

}  // namespace

[[gnu::cold]] void register_dht(py::module_& module) {
  py::class_<DhtHost> host(module, "Dht", "The native part of a peercore.dht.Dht.");
  host.def(py::init(&make_host), py::arg("socket"), py::arg("ipv4"), py::arg("ipv6"), py::arg("network_key"))
      .def("fileno", &DhtHost::fileno, "Readable when `take` has something.")
      .def("join", &DhtHost::join, py::arg("ticket"), py::arg("seeds"), "Add seeds, (IP address, port), and join.")
      .def("take", &DhtHost::take, "Return the (ticket, ok, value) of the finished operations.")
      .def("stats", &DhtHost::stats, "Return a new dict of counters.")
      .def("close", &DhtHost::close, "Close the socket and end the thread.");
  for (const auto& [name, action] :
       {std::pair("get", dht::Action::get), std::pair("set", dht::Action::set),
        std::pair("collect", dht::Action::collect), std::pair("publish", dht::Action::publish)}) {
    host.def(
        name,
        [which = action](DhtHost& self, std::uint64_t ticket, const py::bytes& key, const py::object& value) {
          self.start(ticket, which, key, value);
        },
        py::arg("ticket"), py::arg("key"), py::arg("value"), "Begin the operation.");
  }
  register_records(module);
}

}  // namespace peercore::bindings
