#include "pool/http_peer.hpp"

#include <algorithm>
#include <utility>

namespace peercore::bindings {
namespace {

// Another thread or a finalizer may get here while the loop is inside an SSLContext, in the middle of a read or write.
void when_not_in_tls(LoopIo& driver, const std::function<void()>& action) {
  if (!driver.io().tls_buffers().in_callback || !driver.io().inbox()->post(action)) {
    action();
  }
}

}  // namespace

HttpPeer::HttpPeer(wire::http::Url url, net::HttpOriginSettings settings,
                   std::vector<std::pair<std::string, std::string>> default_fields)
    : url_(std::move(url)), settings_(std::move(settings)), default_fields_(std::move(default_fields)) {
  static std::uint64_t last = 0;  // guarded by the GIL
  number_ = ++last;
  settings_.totals = std::make_shared<net::HttpTotals>();
}

net::HttpTotals HttpPeer::totals() const {
  net::HttpTotals sum = *settings_.totals;
  sum.in_use = sum.idle = sum.waiting = 0;  // origins that have ended hold no connections
  each_origin([&](const net::HttpOrigin& origin) { sum.add(origin); });
  return sum;
}

net::HttpOrigin* HttpPeer::origin(std::shared_ptr<LoopIo>& driver) {
  driver = running_io();
  if (driver == nullptr) {
    return nullptr;
  }
  if (driver->serial() == last_driver_ && last_origin_ != nullptr && !driver->closed()) [[likely]] {
    return last_origin_;
  }
  if (closed_) {
    PyErr_SetString(PyExc_RuntimeError, "the connections to this peer were closed");
    return nullptr;
  }
  net::HttpOrigin& found = driver->origin(number_, [this] { return settings_; });
  std::erase_if(drivers_, [&](const std::weak_ptr<LoopIo>& each) {
    const std::shared_ptr<LoopIo> alive = each.lock();
    return alive == nullptr || alive == driver;
  });
  drivers_.push_back(driver);
  last_driver_ = driver->serial();
  last_origin_ = &found;
  return &found;
}

void HttpPeer::retire() {
  for (const std::weak_ptr<LoopIo>& weak : drivers_) {
    if (const std::shared_ptr<LoopIo> driver = weak.lock()) {
      when_not_in_tls(*driver, [io = driver.get(), number = number_] {
        if (net::HttpOrigin* const origin = io->find_origin(number)) {
          origin->retire();
        }
      });
    }
  }
}

void HttpPeer::close() {
  closed_ = true;
  last_driver_ = 0;
  last_origin_ = nullptr;
  for (const std::weak_ptr<LoopIo>& weak : std::exchange(drivers_, {})) {
    if (const std::shared_ptr<LoopIo> driver = weak.lock()) {
      when_not_in_tls(*driver, [io = driver.get(), number = number_] {
        io->close_origin(number, {Errc::connection_lost, "the peer was unregistered, or the pool stopped"});
      });
    }
  }
}

}  // namespace peercore::bindings
