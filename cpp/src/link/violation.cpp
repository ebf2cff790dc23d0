#include "peercore/link/violation.hpp"

namespace peercore::link {

const char* text_of(Violation violation) noexcept {
  switch (violation) {
    case Violation::none:
      return "no violation";
    case Violation::record_size:
      return "invalid record size";
    case Violation::record_forged:
      return "record failed authentication";
    case Violation::frame_unknown:
      return "unknown frame type";
    case Violation::frame_cut:
      return "truncated frame";
    case Violation::frame_early:
      return "unexpected frame before or after the session hello";
    case Violation::rekey_misplaced:
      return "rekey frame is not last in its record";
    case Violation::hello_invalid:
      return "invalid session hello";
    case Violation::gap:
      return "gap in the message stream";
    case Violation::beyond_credit:
      return "flow-control window exceeded";
    case Violation::acknowledged_unsent:
      return "acknowledgement of unsent data";
    case Violation::acknowledged_part:
      return "acknowledgement ends inside a message";
    case Violation::credit_overflow:
      return "flow-control credit overflow";
    case Violation::message_size:
      return "message too large for its lane";
    case Violation::message_broken:
      return "invalid message header";
    case Violation::payload_broken:
      return "invalid compressed payload";
    case Violation::payload_bomb:
      return "compressed payload exceeds the decompression limit";
    case Violation::payload_unreadable:
      return "message type or payload cannot be decoded";
  }
  return "unknown violation";
}

}  // namespace peercore::link
