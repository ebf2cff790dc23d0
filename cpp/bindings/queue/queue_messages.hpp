#pragma once

#include <array>
#include <chrono>
#include <cstdint>
#include <string>

#include "peercore/net/random_pool.hpp"
#include "peercore/queue/message_id.hpp"

namespace peercore::bindings {

/// See queue::make_message_id. Thread safety: the GIL.
[[nodiscard]] inline std::string new_message_id() {
  static net::RandomPool pool;
  std::array<std::uint8_t, 10> random{};
  pool.take(random);
  return queue::make_message_id(std::chrono::system_clock::now().time_since_epoch(), random);
}

}  // namespace peercore::bindings
