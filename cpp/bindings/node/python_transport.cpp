// What `peercore.transports` and `peercore.node.connector` need of a node: streams from Python, and addresses.
#include "node/python_transport.hpp"

#include <algorithm>
#include <string_view>
#include <vector>

#include "base/bindings.hpp"
#include "base/errors.hpp"
#include "node/node_host.hpp"
#include "peercore/base/platform/sockets.hpp"
#include "peercore/net/local_stream.hpp"
#include "peercore/net/plain_stream.hpp"
#include "peercore/node/peer_id.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

/// The buffers between a link and a `peercore.transports.Stream`. Neither side ever runs inside a call of the other:
/// the link is woken through the loop's inbox, and Python by a callback in the loop's next iteration.
struct StreamBuffers : std::enable_shared_from_this<StreamBuffers> {
  static constexpr std::size_t kMaxOutput = std::size_t{64} << 10U;
  static constexpr std::size_t kMaxInput = std::size_t{256} << 10U;

  [[nodiscard]] bool readable() const noexcept { return !input.empty() || end.has_value(); }
  [[nodiscard]] bool writable() const noexcept { return !paused && output.size() < kMaxOutput; }
  [[nodiscard]] bool ready() const noexcept {
    return watcher != nullptr && ((reading && readable()) || (writing && writable()));
  }

  void wake_link() {
    if (ready() && !std::exchange(link_due, true)) {
      driver->io().inbox()->post([self = shared_from_this()] {
        self->link_due = false;
        if (self->ready()) {
          self->watcher->on_ready(self->end.has_value());
        }
      });
    }
  }

  std::string input;
  std::string output;
  std::optional<Error> end;  ///< of the input
  bool paused = false;       ///< the medium takes no more
  bool closed = false;       ///< by the link
  bool link_due = false;
  bool python_due = false;
  bool reading = false;
  bool writing = false;
  net::ByteStream::Watcher* watcher = nullptr;
  LoopIo* driver = nullptr;  ///< valid while there is a watcher
};

class PythonStream final : public net::ByteStream {
 public:
  PythonStream(LoopIo& driver, std::shared_ptr<StreamBuffers> buffers, Wakeup wakeup)
      : driver_(driver), buffers_(std::move(buffers)), wakeup_(std::move(wakeup)) {
    buffers_->driver = &driver;
  }
  PythonStream(const PythonStream&) = delete;
  PythonStream& operator=(const PythonStream&) = delete;
  ~PythonStream() override { shutdown(); }

  Result<void> watch(Watcher& watcher, bool reading, bool writing) override {
    buffers_->watcher = &watcher;
    buffers_->reading = reading;
    buffers_->writing = writing;
    buffers_->wake_link();
    return {};
  }
  void unwatch() noexcept override { buffers_->watcher = nullptr; }

  Io read(char* into, std::size_t size) override {
    std::string& input = buffers_->input;
    if (input.empty()) {
      return {buffers_->end ? Io::Kind::failed : Io::Kind::would_block};
    }
    const bool was_full = input.size() >= StreamBuffers::kMaxInput;
    const std::size_t bytes = input.copy(into, size);
    input.erase(0, bytes);
    if (was_full) {
      wake_python();
    }
    return {Io::Kind::done, bytes};
  }

  Io write(std::string_view head, std::string_view body) override {
    if (!buffers_->writable()) {
      return {Io::Kind::would_block};
    }
    buffers_->output.append(head).append(body);
    wake_python();
    return {Io::Kind::done, head.size() + body.size()};
  }

  void shutdown() noexcept override {
    if (!std::exchange(buffers_->closed, true)) {
      wake_python();
    }
  }
  // NOLINTNEXTLINE(bugprone-unchecked-optional-access): only after Kind::failed
  [[nodiscard]] const Error& error() const noexcept override { return *buffers_->end; }

 private:
  void wake_python() noexcept {
    if (!std::exchange(buffers_->python_due, true)) {
      driver_.wake(
          {Ref::share(wakeup_.callback.get()), Ref::share(wakeup_.context.get()), Ref::share(wakeup_.future.get())});
    }
  }

  LoopIo& driver_;
  std::shared_ptr<StreamBuffers> buffers_;
  Wakeup wakeup_;
};

// Takes a socket's descriptor, or a `peercore.transports.Stream`.
std::unique_ptr<net::ByteStream> stream_of(NodeHost& host, const py::object& medium, std::string_view scheme,
                                           net::LocalStream::Role role) {
  LoopIo& driver = host.driver();
  if (py::isinstance<py::int_>(medium)) {
    FileDescriptor socket(medium.cast<int>());
    std::unique_ptr<net::Stream> stream;
    // Both ends of memory:// are nodes, so they can go on to shared memory.
    if (scheme == "memory" && platform::has_shared_memory_links()) {
      stream = std::make_unique<net::LocalStream>(driver.io(), std::move(socket), role);
    } else {
      stream = std::make_unique<net::PlainStream>(driver.io().calls(), std::move(socket));
    }
    stream->attach(driver.io().poller());
    return stream;
  }
  const py::object callback = medium.attr("_serve");
  Wakeup wakeup{Ref::share(callback.ptr()), Ref::steal(PyContext_CopyCurrent()), Ref::steal(driver.new_future())};
  throw_unless(wakeup.context && wakeup.future);
  return std::make_unique<PythonStream>(driver, medium.attr("_buffers").cast<std::shared_ptr<StreamBuffers>>(),
                                        std::move(wakeup));
}

std::vector<node::Endpoint> endpoints_of(const py::list& addresses) {
  std::vector<node::Endpoint> endpoints;
  for (const py::handle address : addresses) {
    endpoints.push_back(value_or_raise(node::Endpoint::parse_any(address.cast<std::string>())));
  }
  return endpoints;
}

[[gnu::cold]] void register_stream_buffers(py::module_& module) {
  py::class_<StreamBuffers, std::shared_ptr<StreamBuffers>>(module, "StreamBuffers",
                                                            "The native part of a peercore.transports.Stream.")
      .def(py::init<>())
      .def(
          "feed",
          [](StreamBuffers& self, const py::bytes& data) {
            self.input += std::string_view(data);
            self.wake_link();
            return self.input.size() >= StreamBuffers::kMaxInput;
          },
          py::arg("data"), "Pass received bytes to the link; return whether the buffer is full.")
      .def(
          "end",
          [](StreamBuffers& self, const std::string& reason) {
            self.end = self.end.value_or(Error{Errc::connection_lost, reason});
            self.wake_link();
          },
          py::arg("reason"), "End the input.")
      .def(
          "pause",
          [](StreamBuffers& self, bool paused) {
            self.paused = paused;
            self.wake_link();
          },
          py::arg("paused"), "Stop or resume the link's output.")
      .def(
          "take",
          [](StreamBuffers& self) {
            const py::bytes output(self.output);
            self.output.clear();
            self.python_due = false;
            self.wake_link();
            return py::make_tuple(output, self.input.size() >= StreamBuffers::kMaxInput, self.closed);
          },
          "Return the link's output, whether the input buffer is full, and whether the link has closed the stream.");
}

}  // namespace

node::Transport::Handle PythonTransport::dial(const node::Endpoint& to, const std::string& peer_id, Seconds deadline,
                                              Connected connected) {
  if (to.url.empty()) {
    return sockets_.dial(to, peer_id, deadline, std::move(connected));
  }
  const auto handle = std::make_shared<Connected>(std::move(connected));
  dials_[++last_number_] = handle;
  request_(last_number_, to.url, peer_id);
  return handle;
}

void PythonTransport::finish_dial(std::uint64_t number, Result<std::unique_ptr<net::ByteStream>> stream) {
  const auto dial = dials_.extract(number);
  if (const std::shared_ptr<Connected> connected = dial ? dial.mapped().lock() : nullptr) {
    (*connected)(std::move(stream));
  }
}

[[gnu::cold]] void register_node_connector(py::module_& module) {
  using Role = net::LocalStream::Role;
  register_stream_buffers(module);
  py::reinterpret_borrow<py::class_<NodeHost>>(py::type::of<NodeHost>())
      .def(
          "add_peer",
          [](NodeHost& self, const std::string& peer_id, const py::list& addresses) {
            static_cast<void>(value_or_raise(running(self).node().add_peer(peer_id, endpoints_of(addresses))));
          },
          py::arg("peer_id"), py::arg("addresses"), "Remember where a peer is.")
      .def(
          "learn",
          [](NodeHost& self, const std::string& peer_id, const py::list& addresses, bool found) {
            if (node::Peer* const peer = running(self).node().find(peer_id)) {
              self.learn(*peer, found ? node::AddressBook::Origin::found : node::AddressBook::Origin::hint,
                         endpoints_of(addresses));
            }
          },
          py::arg("peer_id"), py::arg("addresses"), py::arg("found"),
          "Set the hints for a peer that is in use, or the result of a search for it.")
      .def(
          "accept",
          [](NodeHost& self, const py::object& medium, const std::string& scheme, const std::string& source) {
            running(self).node().accept(stream_of(self, medium, scheme, Role::accepted), scheme, source);
          },
          py::arg("medium"), py::arg("scheme"), py::arg("source"), "Respond to a handshake on an open stream.")
      .def(
          "dial_over",
          [](NodeHost& self, const py::object& medium, const std::string& scheme, const std::string& peer_id) {
            auto stream = stream_of(running(self), medium, scheme, Role::connected);
            check(node::check_peer_id(peer_id));
            return steal_or_raise(self.dial_over(std::move(stream), scheme, peer_id));
          },
          py::arg("medium"), py::arg("scheme"), py::arg("peer_id"), "As `dial`, on an open stream.")
      .def(
          "finish_dial",
          [](NodeHost& self, std::uint64_t number, const py::object& medium, const std::string& scheme) {
            running(self).transport().finish_dial(number, stream_of(self, medium, scheme, Role::connected));
          },
          py::arg("number"), py::arg("medium"), py::arg("scheme"), "Complete a dial that the node has asked for.")
      .def(
          "fail_dial",
          [](NodeHost& self, std::uint64_t number, const std::string& reason, int os_error) {
            running(self).transport().finish_dial(number, Error{Errc::connect_failed, reason, os_error});
          },
          py::arg("number"), py::arg("reason"), py::arg("os_error"), "Fail a dial that the node has asked for.")
      .def(
          "relay_of",
          [](NodeHost& self, const std::string& peer_id) -> py::object {
            const node::Peer* const peer = running(self).node().find(peer_id);
            const node::Connection* const link = peer != nullptr ? peer->connection : nullptr;
            if (link == nullptr || peer->route.scheme != "relay") {
              return py::none();
            }
            const node::Connection::Origin& origin = link->origin();
            return py::make_tuple(origin.dialled ? origin.relay : origin.source, origin.dialled);
          },
          py::arg("peer_id"), "Return the relay of a link and whether this node dialled; None for other links.")
      .def(
          "transports",
          [](NodeHost& self) {
            py::dict schemes;
            for (const auto& [id, peer] : running(self).node().peers()) {
              if (peer->connection != nullptr) {
                schemes[py::str(id)] = peer->route.scheme;
              }
            }
            return schemes;
          },
          "Return a new dict: peer id -> the scheme of its link.");
}

}  // namespace peercore::bindings
