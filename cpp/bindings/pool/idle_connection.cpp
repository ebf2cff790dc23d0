// peercore._core.IdleConnection, which puts the connections that aiohttp makes under the same limit as the native ones.
#include "pool/idle_connection.hpp"

#include <memory>
#include <utility>

#include "base/loop_io.hpp"

namespace peercore::bindings {
namespace {

class PythonIdleConnection final : public net::IdleLimit::Connection {
 public:
  explicit PythonIdleConnection(pybind11::object close) : close_(std::move(close)) {
    const std::shared_ptr<LoopIo> driver = running_io();
    throw_unless(driver != nullptr);
    loop_inbox_ = driver->io().inbox();
    process_idle_limit().refresh();
    process_idle_limit().add(*this, *loop_inbox_, net::IdleLimit::Closing::from_inbox);
  }
  PythonIdleConnection(const PythonIdleConnection&) = delete;
  PythonIdleConnection& operator=(const PythonIdleConnection&) = delete;
  // First, because releasing `close_` may let another thread run, which must not find this half destroyed.
  ~PythonIdleConnection() override { leave_idle_limit(); }

 private:
  void close_idle() override {
    const pybind11::object close = std::move(close_);  // the call may destroy this object
    try {
      close();
    } catch (pybind11::error_already_set& error) {
      error.discard_as_unraisable("closing an idle connection");
    }
  }

  pybind11::object close_;
  std::shared_ptr<net::Inbox> loop_inbox_;
};

}  // namespace

net::IdleLimit& process_idle_limit() {
  // Never destroyed, because connections may outlive static objects at exit.
  static auto* const limit = new net::IdleLimit(&net::IdleLimit::half_of_open_files);
  return *limit;
}

[[gnu::cold]] void register_idle_connection(pybind11::module_& module) {
  pybind11::class_<PythonIdleConnection>(
      module, "IdleConnection",
      "Counts a connection of the running loop as idle. That loop calls `close` if the process has too many.")
      .def(pybind11::init<pybind11::object>(), pybind11::arg("close"))
      .def(
          "end", [](PythonIdleConnection& self) { self.leave_idle_limit(); },
          "Stop counting the connection, because it is in use or closed.");
}

}  // namespace peercore::bindings
