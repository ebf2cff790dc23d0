#include "peercore/link/frame.hpp"

#include <algorithm>

namespace peercore::link {
namespace {

SessionId read_id(Reader& reader) noexcept {
  SessionId id{};
  const std::string_view bytes = reader.take(id.size());
  std::copy(bytes.begin(), bytes.end(), id.begin());
  return id;
}

}  // namespace

char* write_hello(const Hello& hello, char* out) noexcept {
  out = std::copy(hello.session.begin(), hello.session.end(), out);
  out = std::copy(hello.known.begin(), hello.known.end(), out);
  out = put_varint(out, hello.turn);
  for (const Hello::LaneState& lane : hello.lanes) {
    for (const std::uint64_t number : {lane.first, lane.taken, lane.received, lane.window}) {
      out = put_varint(out, number);
    }
  }
  return out;
}

bool read_hello(std::string_view bytes, Hello& out) noexcept {
  Reader reader(bytes);
  out.session = read_id(reader);
  out.known = read_id(reader);
  out.turn = reader.varint();
  for (Hello::LaneState& lane : out.lanes) {
    for (std::uint64_t* number : {&lane.first, &lane.taken, &lane.received, &lane.window}) {
      *number = reader.varint();
    }
  }
  return !reader.failed();
}

}  // namespace peercore::link
