#include "peercore/link/violation.hpp"

namespace peercore::link {

const char* text_of(Violation violation) noexcept {
  switch (violation) {
    case Violation::none:
      return "nothing wrong";
    case Violation::record_size:
      return "a record of a size that is not allowed";
    case Violation::record_forged:
      return "a record that does not decrypt";
    case Violation::frame_unknown:
      return "a frame of an unknown kind";
    case Violation::frame_cut:
      return "a frame that does not fit into its record";
    case Violation::frame_early:
      return "a frame that may not come at this point";
    case Violation::rekey_misplaced:
      return "a change of key that does not end its record";
    case Violation::greeting_broken:
      return "a greeting that makes no sense";
    case Violation::gap:
      return "a part of the messages is missing";
    case Violation::beyond_credit:
      return "more bytes than were allowed";
    case Violation::acknowledged_unsent:
      return "an acknowledgement of what was never sent";
    case Violation::acknowledged_part:
      return "an acknowledgement of a part of a message";
    case Violation::credit_overflow:
      return "an allowance beyond all numbers";
    case Violation::message_size:
      return "a message that is too large for its lane";
    case Violation::message_broken:
      return "a message whose head does not parse";
    case Violation::payload_broken:
      return "a compressed payload that does not decode";
    case Violation::payload_bomb:
      return "a compressed payload that is too large when decoded";
    case Violation::payload_unreadable:
      return "a message whose type or payload does not decode";
  }
  return "an unknown violation";
}

}  // namespace peercore::link
