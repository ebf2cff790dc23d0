#include "peercore/wire/cbor/flaw.hpp"

namespace peercore::wire::cbor {
namespace {

std::string text_of(const Finding& finding) {
  switch (finding.flaw) {
    case Flaw::none:
      return "no object could be made of it";
    case Flaw::truncated:
      return "the declared length exceeds the remaining input";
    case Flaw::trailing:
      return "more bytes follow the value";
    case Flaw::reserved:
      return "reserved initial byte";
    case Flaw::indefinite:
      return "indefinite lengths are not accepted";
    case Flaw::too_deep:
      return "nested deeper than " + std::to_string(finding.number) + " levels";
    case Flaw::too_many:
      return "more than " + std::to_string(finding.number) + " items";
    case Flaw::not_utf8:
      return "the text is not valid UTF-8";
    case Flaw::key_twice:
      return "two keys of the map, or items of the set, are equal";
    case Flaw::keys_collide:
      return "too many keys of the map, or items of the set, have the same hash";
    case Flaw::key_unhashable:
      return "a map cannot be a key or in a set";
    case Flaw::unknown_simple:
      return "simple value " + std::to_string(finding.number) + " is not accepted";
    case Flaw::unknown_tag:
      return "tag " + std::to_string(finding.number) + " is not accepted";
    case Flaw::wrong_content:
      return "tag " + std::to_string(finding.number) + " does not belong to this kind of item";
    case Flaw::wrong_time:
      return "no date and time from year 1 to 9999 with an offset";
  }
  return {};
}

}  // namespace

std::string Finding::message() const { return "byte " + std::to_string(at) + ": " + text_of(*this); }

}  // namespace peercore::wire::cbor
