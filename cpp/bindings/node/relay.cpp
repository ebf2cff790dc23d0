#include "peercore/node/relay.hpp"
#include "peercore/node/socket_transport.hpp"

#include <cstddef>
#include <functional>
#include <memory>
#include <optional>
#include <stdexcept>
#include <string>
#include <utility>

#include "base/bindings.hpp"
#include "base/gil.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/loop_thread.hpp"
#include "peercore/net/resolver.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

using node::Endpoint;
using node::Relay;

/// A relay on its own thread. Thread safety: the GIL, which is released while waiting for that thread; the waiter keeps
/// a reference to the thread, since another one may `close` the relay meanwhile.
class RelayHost {
 public:
  explicit RelayHost(const Relay::Config& config) : thread_(value_or_raise(net::LoopThread::start())) {
    call(thread_, [&] {
      net::LoopDriver& loop = thread_->loop();
      relay_ = std::make_shared<Relay>(loop, std::make_unique<node::SocketTransport>(loop), config);
    });
  }
  RelayHost(const RelayHost&) = delete;
  RelayHost& operator=(const RelayHost&) = delete;
  ~RelayHost() { close(); }

  std::string listen(const std::string& address) {
    const Endpoint at = value_or_raise(Endpoint::parse(address));
    std::optional<Result<Endpoint>> bound;
    on_thread([&] { bound.emplace(relay_->listen(at)); });
    Endpoint found = value_or_raise(std::move(*bound));
    found.relay = true;
    return found.text();
  }
  void set_peer(const std::string& peer_id, const std::string& address) {
    const Endpoint at = value_or_raise(Endpoint::parse(address));
    Result<void> set;
    on_thread([&] { set = relay_->set_peer(peer_id, at); });
    check(set);
  }
  void forget_peer(const std::string& peer_id) {
    on_thread([&] { relay_->forget_peer(peer_id); });
  }
  void allow(const std::string& peer_id) {
    Result<void> allowed;
    on_thread([&] { allowed = relay_->allow(peer_id); });
    check(allowed);
  }
  py::dict stats() {
    Relay::Counters counters;
    std::size_t connections = 0;
    std::size_t reservations = 0;
    on_thread([&] {
      counters = relay_->counters();
      connections = relay_->connections();
      reservations = relay_->reservations();
    });
    py::dict all;
    all["passages"] = connections;
    all["reservations"] = reservations;
    all["accepted"] = counters.accepted;
    all["opened"] = counters.opened;
    all["refused"] = counters.refused;
    all["unreachable"] = counters.unreachable;
    all["bytes"] = counters.bytes;
    return all;
  }
  void close() {
    if (thread_ != nullptr && !call(std::exchange(thread_, nullptr), [this] { relay_.reset(); })) {
      net::leak_in_child(std::move(relay_));
    }
  }

 private:
  static bool call(std::shared_ptr<net::LoopThread> thread, const std::function<void()>& work) {
    const ReleasedGil released;
    const bool ran = thread->call(work);
    thread.reset();  // the last reference joins the thread
    return ran;
  }

  template <class Work>
  void on_thread(Work work) {
    bool ran = false;
    if (thread_ != nullptr) {
      call(thread_, [&] {
        ran = relay_ != nullptr;
        if (ran) {
          work();
        }
      });
    }
    if (!ran) {
      throw std::runtime_error("this relay was closed, or belongs to the parent of this process");
    }
  }

  std::shared_ptr<net::LoopThread> thread_;  ///< null when closed
  std::shared_ptr<Relay> relay_;             ///< the thread's
};

std::unique_ptr<RelayHost> make_relay(std::size_t max_passages, double max_idle_time, double request_timeout,
                                      std::size_t max_passages_per_peer, double max_passage_rate,
                                      double max_bytes_per_second) {
  if (max_passages == 0 || !(max_idle_time > 0) || !(request_timeout > 0)) {
    throw py::value_error("max_passages, max_idle_time and request_timeout must be above zero");
  }
  Relay::Config config;
  config.max_connections = max_passages;
  config.max_idle = Seconds{max_idle_time};
  config.request_within = Seconds{request_timeout};
  config.max_connections_per_peer = max_passages_per_peer;
  config.max_connection_rate = max_passage_rate;
  config.max_bytes_per_second = max_bytes_per_second;
  return std::make_unique<RelayHost>(config);
}

}  // namespace

[[gnu::cold]] void register_relay(py::module_& module) {
  py::class_<RelayHost>(module, "Relay", "The native part of a peercore.Relay.")
      .def(py::init(&make_relay), py::arg("max_passages"), py::arg("max_idle_time"), py::arg("request_timeout"),
           py::arg("max_passages_per_peer"), py::arg("max_passage_rate"), py::arg("max_bytes_per_second"))
      .def("listen", &RelayHost::listen, py::arg("address"), "Listen there; return the address to dial.")
      .def("set_peer", &RelayHost::set_peer, py::arg("peer_id"), py::arg("address"), "Remember where a peer is.")
      .def("forget_peer", &RelayHost::forget_peer, py::arg("peer_id"), "Forget a peer's address.")
      .def("allow", &RelayHost::allow, py::arg("peer_id"), "Let a peer hold reservations.")
      .def("stats", &RelayHost::stats, "Return a new dict of counters.")
      .def("close", &RelayHost::close, "Cut every connection and end the thread.");
}

}  // namespace peercore::bindings
