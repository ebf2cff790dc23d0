#include "onion/circuit_carrier.hpp"

#include "peercore/base/big_endian.hpp"
#include "peercore/base/clock.hpp"

namespace peercore::bindings {
namespace {

using onion::kCellBytes;
using onion::kCellIdBytes;

// What CBOR puts before a byte string of an id's size.
constexpr char kIdHead = 0x48;
static_assert(kCellIdBytes == 8);

}  // namespace

bool CircuitCarrier::take(node::Node& node, const node::Peer& from, const link::Message& message) {
  return message.type == kCellType && message.kind == link::MessageKind::one_way &&
         message.payload.size() == kCellHead.size() + kCellBytes &&
         message.payload.substr(0, kCellHead.size()) == kCellHead &&
         pass(node, from.id, message.payload.substr(kCellHead.size()));
}

bool CircuitCarrier::pass(node::Node& node, std::string_view from, std::string_view cell) {
  payload_.assign(kCellHead).append(cell);
  const std::string* const to = table_.pass(from, payload_.data() + kCellHead.size(), SystemClock::coarse_monotonic());
  if (to == nullptr) {
    return lines_.take(from, payload_.data() + kCellHead.size());
  }
  if (send_cell(node, *to, payload_)) {
    ++carried_;
  } else {
    end(node, from, get_number<kCellIdBytes>(cell.data()));
  }
  return true;
}

void CircuitCarrier::end(node::Node& node, std::string_view from, onion::CircuitId id) {
  const auto other = table_.remove(from, id);
  std::string over(1 + kCellIdBytes, kIdHead);
  put_number<kCellIdBytes>(over.data() + 1, id);
  static_cast<void>(send_cell(node, std::string(from), over));  // who does not hear it finds out by itself
  if (other) {
    put_number<kCellIdBytes>(over.data() + 1, other->id);
    static_cast<void>(send_cell(node, other->peer, over));
  }
}

}  // namespace peercore::bindings
