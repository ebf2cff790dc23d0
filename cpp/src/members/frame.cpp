#include "peercore/members/frame.hpp"

#include <array>
#include <limits>

#include "peercore/base/big_endian.hpp"
#include "peercore/link/varint.hpp"

namespace peercore::members {
namespace {

constexpr std::size_t kMaxItems = kFullFrameBytes / 2;
constexpr std::uint8_t kTwinBit = 0x80;

bool has_serial(Kind kind) { return kind == Kind::ping || kind == Kind::ack; }
bool has_number(Kind kind) { return kind == Kind::hello || has_serial(kind); }
bool has_id(Kind kind) { return kind >= Kind::ask && kind <= Kind::want; }

bool read_number(link::Reader& body, std::uint32_t& number) {
  const std::uint64_t value = body.varint();
  number = static_cast<std::uint32_t>(value);
  return value <= std::numeric_limits<std::uint32_t>::max();
}

std::uint64_t read_word(link::Reader& body) {
  const std::string_view bytes = body.take(8);
  return bytes.empty() ? 0 : get_number<8>(bytes.data());
}

bool read_state(link::Reader& body, State& state) {
  state.rank = read_word(body);
  const std::uint8_t flags = body.byte();
  state.status = static_cast<Status>(flags % kTwinBit);
  state.has_twin = flags >= kTwinBit;
  return read_number(body, state.version) && read_number(body, state.incarnation) &&
         read_number(body, state.accusers) && state.status >= Status::alive && state.status <= Status::left;
}

bool read_item(link::Reader body, Item& item) {
  if (has_id(item.kind)) {
    item.id = {read_word(body), read_word(body), read_word(body), read_word(body)};
  }
  const bool is_valid = (!has_number(item.kind) || read_number(body, item.number)) &&
                        (!has_serial(item.kind) || read_number(body, item.serial)) &&
                        (item.kind != Kind::news || read_state(body, item.state));
  item.bytes = item.kind == Kind::digests ? body.take(sizeof(Digests)) : body.rest();
  return is_valid && !body.failed() && item.bytes.size() <= kMaxRecordBytes;
}

}  // namespace

void append(std::string& frame, const Item& item) {
  std::array<char, 80> fields{};
  char* end = fields.data();
  if (has_id(item.kind)) {
    for (const std::uint64_t word : item.id) {
      end = put_number<8>(end, word);
    }
  }
  if (has_number(item.kind)) {
    end = link::put_varint(end, item.number);
  }
  if (has_serial(item.kind)) {
    end = link::put_varint(end, item.serial);
  }
  if (const State& state = item.state; item.kind == Kind::news) {
    end = put_number<8>(end, state.rank);
    end = put_number<1>(end, static_cast<unsigned>(state.status) + (state.has_twin ? kTwinBit : 0U));
    for (const std::uint32_t number : {state.version, state.incarnation, state.accusers}) {
      end = link::put_varint(end, number);
    }
  }
  const auto size = static_cast<std::size_t>(end - fields.data());
  std::array<char, 1 + link::kMaxVarint> head{static_cast<char>(item.kind)};
  frame.append(head.data(), link::put_varint(&head[1], size + item.bytes.size()));
  frame.append(fields.data(), size).append(item.bytes);
}

std::optional<std::vector<Item>> parse(std::string_view frame) {
  std::vector<Item> items;
  for (link::Reader reader(frame); !reader.empty();) {
    const auto kind = static_cast<Kind>(reader.byte());
    const link::Reader body(reader.take(reader.varint()));
    const bool is_known = kind >= Kind::hello && kind <= Kind::digests;
    if (reader.failed() || items.size() == kMaxItems ||
        (is_known && !read_item(body, items.emplace_back(Item{kind})))) {
      return std::nullopt;
    }
  }
  return items;
}

}  // namespace peercore::members
