#pragma once

#include <poll.h>

namespace peercore::testing {

inline bool is_readable(int fd) {
  pollfd one{fd, POLLIN, 0};
  return ::poll(&one, 1, 0) == 1;
}

/// Waits, because in the POSIX build a helper thread signals a poller's descriptor. The time is a safety net.
inline bool becomes_readable(int fd) {
  pollfd one{fd, POLLIN, 0};
  return ::poll(&one, 1, 30'000) == 1;
}

}  // namespace peercore::testing
