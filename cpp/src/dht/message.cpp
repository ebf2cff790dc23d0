#include "peercore/dht/message.hpp"

#include <algorithm>
#include <bit>
#include <cmath>

#include "peercore/crypto/bytes.hpp"

namespace peercore::dht {
namespace {

constexpr char kRequest = 0, kResponse = 1;
constexpr std::size_t kHeaderBytes = 1 + sizeof(Token);
struct Signature {
  std::string_view name;
  std::size_t arguments;
};
// In the order of Method.
constexpr std::array<Signature, 5> kMethods{
    {{"ping", 1}, {"store", 3}, {"find_node", 2}, {"find_value", 2}, {"stun", 0}}};

// RFC 3629. A plain node cannot read a response with other text in it.
bool is_utf8(std::string_view text) noexcept {
  constexpr std::array<std::uint32_t, 5> kSmallest{0, 0, 0x80, 0x800, 0x10000};
  for (std::size_t at = 0; at < text.size();) {
    const auto lead = static_cast<std::uint8_t>(text[at++]);
    const auto length = static_cast<std::size_t>(std::countl_one(lead));
    if (length == 0) {
      continue;
    }
    if (length == 1 || length > 4 || text.size() - at < length - 1) {
      return false;
    }
    std::uint32_t point = lead & (0x7FU >> length);
    for (std::size_t i = 1; i < length; ++i) {
      const auto next = static_cast<std::uint8_t>(text[at++]);
      if (next >> 6U != 2) {
        return false;
      }
      point = point << 6U | (next & 0x3FU);
    }
    if (point < kSmallest[length] || point > 0x10FFFF || (point >= 0xD800 && point < 0xE000)) {
      return false;
    }
  }
  return true;
}

/// Reads MessagePack. After a failure `ok` stays false, and what is read is empty.
class Reader {
 public:
  explicit Reader(std::string_view bytes) noexcept : rest_(bytes) {}

  [[nodiscard]] bool ok() const noexcept { return ok_; }
  [[nodiscard]] std::uint8_t peek() const noexcept { return rest_.empty() ? 0 : static_cast<std::uint8_t>(rest_[0]); }
  [[nodiscard]] bool at_array() const noexcept { return peek() >> 4U == 9 || peek() == 0xDC || peek() == 0xDD; }

  /// The number of elements, which follow.
  std::uint64_t array() noexcept {
    ok_ = ok_ && at_array();
    const std::uint64_t head = number(1);
    return head < 0xDC ? head & 0x0FU : number(head == 0xDC ? 2 : 4);
  }

  Scalar scalar() noexcept {
    const std::uint64_t head = number(1);
    const auto width = [head](unsigned first) { return std::size_t{1} << (head - first); };
    if (head < 0x80) {
      return head;
    }
    if (head >= 0xE0) {
      return static_cast<std::int64_t>(head) - 0x100;
    }
    if (head >= 0xA0 && head < 0xC0) {
      return Text{take(head & 0x1FU)};
    }
    if (head == 0xC2 || head == 0xC3) {
      return head == 0xC3;
    }
    if (head >= 0xC4 && head <= 0xC6) {
      return Bytes{take(number(width(0xC4)))};
    }
    if (head == 0xCA) {
      return static_cast<double>(std::bit_cast<float>(static_cast<std::uint32_t>(number(4))));
    }
    if (head == 0xCB) {
      return std::bit_cast<double>(number(8));
    }
    if (head >= 0xCC && head <= 0xCF) {
      return number(width(0xCC));
    }
    if (head >= 0xD0 && head <= 0xD3) {
      const std::size_t unused = 64 - 8 * width(0xD0);
      return static_cast<std::int64_t>(number(width(0xD0)) << unused) >> unused;
    }
    if (head >= 0xD9 && head <= 0xDB) {
      return Text{take(number(width(0xD9)))};
    }
    ok_ = false;
    return false;
  }

  /// Reads a scalar, and returns it if it is a `Type`.
  template <class Type>
  std::optional<Type> get() noexcept {
    const Scalar read = scalar();
    return ok_ && std::holds_alternative<Type>(read) ? std::optional(std::get<Type>(read)) : std::nullopt;
  }

  bool id(Id& out) noexcept {
    const auto bytes = get<Bytes>();
    if (!bytes || bytes->data.size() != out.size()) {
      return false;
    }
    std::memcpy(out.data(), bytes->data.data(), out.size());
    return true;
  }

  /// The encoded form of a value that may be stored, else nothing.
  std::string_view value() noexcept {
    const std::string_view from = rest_;
    scalar();
    const std::string_view encoded = from.substr(0, from.size() - rest_.size());
    return ok_ && decode_value(encoded) ? encoded : std::string_view();
  }

  /// Skips one item of any type but an extension.
  void skip() noexcept {
    for (std::uint64_t left = 1; left > 0 && ok_; --left) {
      if (at_array()) {
        left += array();
      } else if (peek() >> 4U == 8) {
        left += 2 * (number(1) & 0x0FU);
      } else if (peek() == 0xC0) {
        take(1);
      } else {
        scalar();
      }
    }
  }

  std::uint64_t number(std::size_t size) noexcept {
    std::uint64_t result = 0;
    for (const char byte : take(size)) {
      result = result << 8U | static_cast<std::uint8_t>(byte);
    }
    return result;
  }

 private:
  std::string_view take(std::uint64_t size) noexcept {
    ok_ = ok_ && size <= rest_.size();
    const std::string_view taken = rest_.substr(0, ok_ ? size : 0);
    rest_.remove_prefix(taken.size());
    return taken;
  }

  std::string_view rest_;
  bool ok_ = true;
};

Token token_in(std::string_view datagram) noexcept {
  Token token{};
  std::memcpy(token.data(), datagram.data() + 1, token.size());
  return token;
}

bool read_request(Reader& in, Request& request) {
  const auto name = in.array() == 2 ? in.get<Text>() : std::nullopt;
  const std::uint64_t count = in.array();
  const auto found = std::find_if(kMethods.begin(), kMethods.end(), [&](const Signature& method) {
    return name && name->utf8 == method.name && count == method.arguments;
  });
  if (found == kMethods.end() || (count > 0 && !in.id(request.sender)) || (count > 1 && !in.id(request.key))) {
    return false;
  }
  request.method = static_cast<Method>(found - kMethods.begin());
  if (request.method == Method::store) {
    request.value = in.value();
    return !request.value.empty();
  }
  return in.ok();
}

std::optional<Contact> read_contact(Reader& in) {
  Reader fields = in;
  Id id{};
  const auto host = fields.array() == 3 && fields.id(id) ? fields.get<Text>() : std::nullopt;
  const auto port = host ? fields.get<std::uint64_t>() : std::nullopt;
  if (!port || *port > 0xFFFF) {
    in.skip();
    return std::nullopt;
  }
  in = fields;
  const auto endpoint = Endpoint::parse(host->utf8, static_cast<std::uint16_t>(*port));
  return endpoint && endpoint->is_unicast() ? std::optional(Contact{id, *endpoint}) : std::nullopt;
}

bool read_response(Reader& in, Response& response) {
  if (in.at_array()) {
    response.kind = Response::Kind::contacts;
    response.contacts.reserve(kReplicas);
    for (std::uint64_t left = in.array(); left > 0 && in.ok() && response.contacts.size() < kReplicas; --left) {
      if (const auto contact = read_contact(in)) {
        response.contacts.push_back(*contact);
      }
    }
    return in.ok();
  }
  if (in.peek() == 0x81) {
    in.number(1);
    const auto name = in.get<Text>();
    response.kind = Response::Kind::value;
    response.value = Reader(in).value();
    in.skip();
    return in.ok() && name && name->utf8 == "value";
  }
  if (in.peek() == 0xC2 || in.peek() == 0xC3) {
    response.kind = Response::Kind::stored;
    response.stored = in.peek() == 0xC3;
    return true;
  }
  if (!in.id(response.id)) {
    return false;
  }
  if (const auto clock = in.peek() == 0xCB ? in.get<double>() : std::nullopt; clock && std::isfinite(*clock)) {
    response.clock = Seconds(*clock);
  }
  return true;
}

Token marked(Token token, std::string_view mark) noexcept {
  std::copy(mark.rbegin(), mark.rend(), token.rbegin());
  return token;
}

void put(std::string& out, std::size_t head, std::uint64_t number = 0, std::size_t size = 0) {
  out.push_back(static_cast<char>(head));
  while (size-- > 0) {
    out.push_back(static_cast<char>(number >> (8 * size)));
  }
}

// `head` announces a length of one byte, the next one a length of two.
void put_sized(std::string& out, std::size_t head, std::string_view bytes) {
  const bool wide = bytes.size() > 0xFF;
  put(out, wide ? head + 1 : head, bytes.size(), wide ? 2 : 1);
  out += bytes;
}

void put_text(std::string& out, std::string_view text) {
  if (text.size() < 32) {
    put(out, 0xA0 + text.size());
    out += text;
  } else {
    put_sized(out, 0xD9, text);
  }
}

void put_id(std::string& out, const Id& id) { put_sized(out, 0xC4, crypto::view_of(id)); }

void put_endpoint(std::string& out, const Endpoint& endpoint) {
  put_text(out, endpoint.host());
  put(out, 0xCD, endpoint.port, 2);
}

std::string begin(char kind, const Token& token, std::size_t expected_bytes = 64) {
  std::string out;
  out.reserve(kHeaderBytes + expected_bytes);
  out.push_back(kind);
  out += crypto::view_of(token);
  return out;
}

struct ValueWriter {
  std::string& out;

  void operator()(bool value) const { put(out, value ? 0xC3 : 0xC2); }
  void operator()(std::int64_t value) const { put(out, 0xD3, static_cast<std::uint64_t>(value), 8); }
  void operator()(std::uint64_t value) const { put(out, 0xCF, value, 8); }
  void operator()(double value) const { put(out, 0xCB, std::bit_cast<std::uint64_t>(value), 8); }
  void operator()(Text value) const { put_text(out, value.utf8); }
  void operator()(Bytes value) const { put_sized(out, 0xC4, value.data); }
};

}  // namespace

std::string encode_value(const Scalar& scalar) {
  std::string out;
  std::visit(ValueWriter{out}, scalar);
  return out;
}

std::optional<Scalar> decode_value(std::string_view value) {
  Reader in(value);
  const Scalar scalar = in.scalar();
  const auto* text = std::get_if<Text>(&scalar);
  constexpr std::size_t kHeadBytes = 3;
  if (!in.ok() || value.size() > kMaxValueBytes + kHeadBytes || (text != nullptr && !is_utf8(text->utf8))) {
    return std::nullopt;
  }
  return scalar;
}

Token as_hand_over(Token token) noexcept { return marked(token, "PCHAND"); }

Token as_dual_stack(Token token) noexcept { return marked(token, "PCBOTH"); }

bool Response::answers(Method method) const noexcept {
  switch (kind) {
    case Kind::id:
      return method == Method::ping;
    case Kind::stored:
      return method == Method::store;
    case Kind::contacts:
      return method == Method::find_node || method == Method::find_value;
    case Kind::value:
      return method == Method::find_value;
  }
  return false;
}

std::variant<std::monostate, Request, Response> parse_datagram(std::string_view datagram) {
  if (datagram.size() <= kHeaderBytes) {
    return {};
  }
  const Token token = token_in(datagram);
  Reader in(datagram.substr(kHeaderBytes));
  if (Request request; datagram[0] == kRequest && read_request(in, request)) {
    request.token = token;
    return request;
  }
  if (Response response; datagram[0] == kResponse && read_response(in, response)) {
    response.token = token;
    return response;
  }
  return {};
}

std::optional<Token> request_token(std::string_view datagram) {
  return datagram.size() >= kHeaderBytes && datagram[0] == kRequest ? std::optional(token_in(datagram)) : std::nullopt;
}

std::string write_request(const Request& request) {
  const auto& [name, arguments] = kMethods[static_cast<std::size_t>(request.method)];
  std::string out = begin(kRequest, request.token, 64 + request.value.size());
  put(out, 0x92);
  put_text(out, name);
  put(out, 0x90 + arguments);
  if (arguments > 0) {
    put_id(out, request.sender);
  }
  if (arguments > 1) {
    put_id(out, request.key);
  }
  out += request.value;
  return out;
}

std::string write_id(const Token& token, const Id& id, std::optional<Seconds> clock) {
  std::string out = begin(kResponse, token);
  put_id(out, id);
  return clock ? out + encode_value(clock->count()) : out;
}

std::string write_stored(const Token& token, bool stored) { return begin(kResponse, token) + encode_value(stored); }

std::string write_contacts(const Token& token, std::span<const Contact> contacts) {
  std::string out = begin(kResponse, token, 3 + 42 * contacts.size());
  put(out, 0xDC, contacts.size(), 2);
  for (const Contact& contact : contacts) {
    put(out, 0x93);
    put_id(out, contact.id);
    put_endpoint(out, contact.endpoint);
  }
  return out;
}

std::string write_value(const Token& token, std::string_view value) {
  std::string out = begin(kResponse, token, 7 + value.size());
  put(out, 0x81);
  put_text(out, "value");
  out += value;
  return out;
}

std::string write_endpoint(const Token& token, const Endpoint& endpoint) {
  std::string out = begin(kResponse, token);
  put(out, 0x92);
  put_endpoint(out, endpoint);
  return out;
}

}  // namespace peercore::dht
