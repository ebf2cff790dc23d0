#include "peercore/net/random_pool.hpp"

#include <random>

#include "peercore/base/platform/system.hpp"

namespace peercore::net {

void RandomPool::refill() {
  if (!platform::fill_random(pool_)) {
    std::random_device device;  // a kernel or a sandbox without that call
    for (std::uint8_t& byte : pool_) {
      byte = static_cast<std::uint8_t>(device());
    }
  }
  at_ = 0;
  guard_ = ForkGuard();
}

}  // namespace peercore::net
