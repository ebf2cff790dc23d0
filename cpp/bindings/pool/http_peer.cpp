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
    : url_(std::move(url)),
      origin_text_(url_.origin()),
      settings_(std::move(settings)),
      default_fields_(std::move(default_fields)) {
  static std::uint64_t last = 0;  // guarded by the GIL
  origins_->number = ++last;
  origins_->limits = settings_.slots;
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
  if (driver->serial() == origins_->last_driver && origins_->last_origin != nullptr && !driver->closed()) [[likely]] {
    return origins_->last_origin;
  }
  if (origins_->closed) {
    PyErr_SetString(PyExc_RuntimeError, "the connections to this peer were closed");
    return nullptr;
  }
  net::HttpOrigin& found = driver->origin(origins_->number, [this] {
    net::HttpOriginSettings settings = settings_;
    settings.slots = origins_->limits;
    return settings;
  });
  std::erase_if(origins_->drivers, [&](const std::weak_ptr<LoopIo>& each) {
    const std::shared_ptr<LoopIo> alive = each.lock();
    return alive == nullptr || alive == driver;
  });
  origins_->drivers.push_back(driver);
  origins_->last_driver = driver->serial();
  origins_->last_origin = &found;
  return &found;
}

void HttpPeer::take_over(const HttpPeer& earlier) {
  origins_ = earlier.origins_;
  origins_->limits = settings_.slots;
  settings_.version = ++origins_->version;
  settings_.totals = earlier.settings_.totals;
  for (const std::weak_ptr<LoopIo>& weak : std::vector(origins_->drivers)) {
    if (const std::shared_ptr<LoopIo> driver = weak.lock()) {
      const std::function<void()> apply = [io = driver.get(), origins = origins_] {
        if (net::HttpOrigin* const origin = io->find_origin(origins->number)) {
          origin->reconfigure(origins->limits);
        }
      };
      // A higher limit starts waiters, which only their own thread may do.
      if (driver->on_own_thread() || !driver->io().inbox()->post(apply)) {
        when_not_in_tls(*driver, apply);
      }
    }
  }
}

void HttpPeer::retire() {
  for (const std::weak_ptr<LoopIo>& weak : origins_->drivers) {
    if (const std::shared_ptr<LoopIo> driver = weak.lock()) {
      when_not_in_tls(*driver, [io = driver.get(), number = origins_->number] {
        if (net::HttpOrigin* const origin = io->find_origin(number)) {
          origin->retire();
        }
      });
    }
  }
}

void HttpPeer::close() {
  origins_->closed = true;
  origins_->last_driver = 0;
  origins_->last_origin = nullptr;
  for (const std::weak_ptr<LoopIo>& weak : std::exchange(origins_->drivers, {})) {
    if (const std::shared_ptr<LoopIo> driver = weak.lock()) {
      when_not_in_tls(*driver, [io = driver.get(), number = origins_->number] {
        io->close_origin(number, {Errc::connection_lost, "the peer was unregistered, or the pool stopped"});
      });
    }
  }
}

}  // namespace peercore::bindings
