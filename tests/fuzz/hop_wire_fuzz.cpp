// Multi-hop messages of other nodes: whatever a relay reads is JSON, and is read again as the relay writes it.

#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "byte_reader.hpp"
#include "peercore/routing/wire_reader.hpp"
#include "peercore/wire/json/value.hpp"

namespace peercore::fuzz {
namespace {

std::string written(routing::HopMessage message) {
  const std::string_view own_id = message.path.back();
  message.path = message.path.first(message.path.size() - 1);
  std::string text;
  routing::append_wire(message, own_id, message.id, text);
  return text;
}

void check(std::string_view text) {
  routing::HopMessage message;
  std::vector<std::string_view> path;
  if (!routing::read_wire(text, path, message)) {
    return;
  }
  require(message.payload.size() >= 2 * wire::json::kMaxJsonDepth || wire::json::is_json(text), "what is read is JSON");
  const std::string once = written(std::move(message));
  routing::HopMessage again;
  require(routing::read_wire(once, path, again), "what is written can be read");
  require(written(std::move(again)) == once, "and is the same message");
}

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  peercore::fuzz::check({reinterpret_cast<const char*>(data), size});
  return 0;
}
