#include "peercore/link/settings.hpp"

#include <cmath>
#include <string>
#include <utility>

#include "peercore/link/message_format.hpp"

namespace peercore::link {

Result<void> Settings::validate() const {
  const auto invalid = [](const char* what) { return Error{Errc::invalid_config, what}; };
  if (max_queue_bytes < kSmallMessage) {
    return invalid("max_queue_bytes must be at least 64 KiB");
  }
  if (max_unfinished_bytes < kMaxMessageBytes) {
    return invalid("max_unfinished_bytes must be at least 64 MiB plus a message header");
  }
  if (window_bytes < kSmallMessage || window_bytes > (std::size_t{1} << 30U)) {
    return invalid("window_bytes must be from 64 KB to 1 GB");
  }
  if (!(max_bandwidth > 0)) {
    return invalid("max_bandwidth must be above 0");
  }
  if (rekey_bytes == 0 || rekey_records == 0) {
    return invalid("rekey_bytes and rekey_records must be at least 1");
  }
  const std::pair<const char*, Seconds> times[] = {{"acknowledge_within", acknowledge_within},
                                                   {"handshake_timeout", handshake_timeout},
                                                   {"keep_alive", keep_alive},
                                                   {"answer_within", answer_within},
                                                   {"leave_within", leave_within},
                                                   {"rekey_after", rekey_after}};
  for (const auto& [name, time] : times) {
    if (!std::isfinite(time.count()) || time <= Seconds{0}) {
      return Error{Errc::invalid_config, std::string(name) + " must be a finite number of seconds above 0"};
    }
  }
  return {};
}

}  // namespace peercore::link
