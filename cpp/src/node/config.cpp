#include "peercore/node/config.hpp"

#include <array>
#include <cmath>
#include <string>
#include <utility>

namespace peercore::node {

Result<void> Config::validate() const {
  const std::array<std::pair<const char*, Seconds>, 5> times{{{"connect_timeout", connect_timeout},
                                                              {"max_idle", max_idle},
                                                              {"give_up_after", give_up_after},
                                                              {"first_redial", first_redial},
                                                              {"max_redial", max_redial}}};
  for (const auto& [name, value] : times) {
    if (!(value > Seconds{0}) || !std::isfinite(value.count())) {
      return Error{Errc::invalid_config, std::string(name) + " must be a finite number of seconds above 0"};
    }
  }
  const std::array<std::pair<const char*, std::size_t>, 5> counts{
      {{"max_connections_per_peer", max_connections_per_peer},
       {"max_handshakes", max_handshakes},
       {"max_handshakes_per_source", max_handshakes_per_source},
       {"max_peers", max_peers},
       {"max_links_per_source", max_links_per_source}}};
  for (const auto& [name, value] : counts) {
    if (value == 0) {
      return Error{Errc::invalid_config, std::string(name) + " must be at least 1"};
    }
  }
  if (!(max_message_rate >= 0) || !std::isfinite(max_message_rate)) {
    return Error{Errc::invalid_config, "max_message_rate must be 0 or more messages a second"};
  }
  return link.validate();
}

}  // namespace peercore::node
