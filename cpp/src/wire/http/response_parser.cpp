#include "peercore/wire/http/response_parser.hpp"

#include <algorithm>
#include <charconv>
#include <cstring>
#include <limits>
#include <utility>

#include "wire/http/body_limit.hpp"
#include "wire/http/characters.hpp"

#include "peercore/base/assert.hpp"

namespace peercore::wire::http {
namespace {

constexpr int kContinue = 100;
constexpr int kSwitchingProtocols = 101;
constexpr int kEarlyHints = 103;
constexpr int kOk = 200;
constexpr int kNoContent = 204;
constexpr int kNotModified = 304;
constexpr std::string_view kProtocol = "HTTP/";
// Offsets in "HTTP/1.1 200 OK".
constexpr std::size_t kStatusAt = 9;
constexpr std::size_t kReasonAt = 13;
// Heads are addressed by 32 bits.
constexpr std::size_t kMaxHeadBytes = std::numeric_limits<std::uint32_t>::max();
constexpr std::size_t kUsualFields = 16;

// Other control characters than these two are let through, as RFC 9110 §5.5 allows.
bool is_readable_value(std::string_view text) noexcept {
  return is_field_value(text) || text.find_first_of(std::string_view("\r\0", 2)) == std::string_view::npos;
}

}  // namespace

std::string_view ResponseHead::find(std::string_view name) const noexcept {
  const auto found =
      std::find_if(headers.begin(), headers.end(), [&](const Header& h) { return equals_ignoring_case(h.name, name); });
  return found == headers.end() ? std::string_view() : found->value;
}

ResponseParser::ResponseParser(const ParserLimits& limits) : limits_(limits) {
  limits_.head_bytes = std::min(limits_.head_bytes, kMaxHeadBytes);
  fields_.reserve(kUsualFields);
  headers_.reserve(kUsualFields);
}

void ResponseParser::expect(bool head_request) noexcept {
  head_request_ = head_request;
  doubtful_end_ = false;
  started_ = false;
  informational_ = 0;
  body_received_ = 0;
  remaining_ = 0;
  extension_bytes_ = 0;
  trailers_ = 0;
  trailer_bytes_ = 0;
  failure_.reset();
  reset_head();
}

void ResponseParser::reset_head() noexcept {
  line_at_ = 0;
  scanned_ = 0;
  state_ = State::status_line;
  irregular_ = false;
  fields_.clear();
  headers_.clear();
  head_ = {};
  close_ = false;
  has_transfer_encoding_ = false;
}

Result<ResponseParser::Step> ResponseParser::next(std::string_view input) {
  Step done;
  started_ = started_ || !input.empty();
  bool good = !failure_.has_value();
  if (good) {
    switch (state_) {
      case State::status_line:
      case State::fields:
        good = read_head(input, done);
        break;
      case State::length:
        good = read_length(input, done);
        break;
      case State::until_close:
        good = read_until_close(input, done);
        break;
      case State::complete:
        done.event = Event::complete;
        break;
      default:
        good = read_chunked(input, done);
    }
  }
  PEERCORE_ASSERT(good != failure_.has_value());
  if (!good) {
    return *failure_;
  }
  PEERCORE_ASSERT(done.consumed <= input.size() && (done.event == Event::data) != done.data.empty());
  return done;
}

Result<ResponseParser::Step> ResponseParser::end_of_stream() {
  if (!failure_ && state_ == State::until_close) {
    state_ = State::complete;
  }
  if (!failure_ && state_ != State::complete) {
    fail(Errc::connection_lost, started_ ? "the connection was closed in the middle of a response"
                                         : "the connection was closed before a response arrived");
  }
  if (failure_) {
    return *failure_;
  }
  return Step{Event::complete};
}

bool ResponseParser::fail(Errc code, std::string_view what) {
  failure_ = Error{code, std::string(what)};
  return false;
}

// The line that begins at `at`, without its CRLF or LF; `at` moves behind it. A partial one is remembered, so that no
// byte is looked at twice.
ResponseParser::Line ResponseParser::read_line(std::string_view input, std::size_t& at, std::size_t limit,
                                               std::string_view& line, const char* too_long) {
  const std::string_view rest = input.substr(at, limit);
  const void* found =
      rest.size() > scanned_ ? std::memchr(rest.data() + scanned_, '\n', rest.size() - scanned_) : nullptr;
  if (found == nullptr) {
    scanned_ = rest.size();
    if (rest.size() < limit) {
      return Line::partial;
    }
    fail(Errc::http_too_large, too_long);
    return Line::failed;
  }
  const auto size = static_cast<std::size_t>(static_cast<const char*>(found) - rest.data());
  line = rest.substr(0, size);
  line.remove_suffix(line.ends_with('\r') ? 1 : 0);
  at += size + 1;
  scanned_ = 0;
  return Line::whole;
}

// ---- status line and fields

bool ResponseParser::read_head(std::string_view input, Step& done) {
  std::size_t start = 0;
  while (true) {
    const std::string_view rest = input.substr(start);
    const Line outcome = read_head_lines(rest);
    if (outcome != Line::whole) {
      done.consumed = start;
      return outcome == Line::partial;
    }
    if (!interpret_head(rest)) {
      return false;
    }
    start += line_at_;
    if (!informational()) {
      done.event = Event::head;
      done.consumed = start;
      return decide_framing();
    }
    if (!skip_informational()) {
      return false;
    }
    reset_head();
  }
}

bool ResponseParser::skip_informational() {
  // No interim response has a body (RFC 9112 §6.3), but aiohttp reads one after a status that it does not know.
  const bool announces_body = has_transfer_encoding_ || head_.content_length.value_or(0) > 0;
  if (announces_body && head_.status > kEarlyHints) {
    return fail(Errc::http_malformed, "interim response " + std::to_string(head_.status) + " announces a body");
  }
  doubtful_end_ = doubtful_end_ || announces_body || close_ || head_.minor_version == 0;
  if (++informational_ > limits_.informational) {
    return fail(Errc::http_too_large, "more than " + std::to_string(limits_.informational) + " interim responses");
  }
  return true;
}

bool ResponseParser::informational() const noexcept {
  return head_.status >= kContinue && head_.status < kOk && head_.status != kSwitchingProtocols;
}

ResponseParser::Line ResponseParser::read_head_lines(std::string_view input) {
  while (true) {
    if (state_ == State::status_line) {
      line_at_ = std::min({input.find_first_not_of(kLineEnd, line_at_), input.size(), limits_.head_bytes});
      // Reported before the line is complete: a server of another protocol may wait after an unterminated greeting.
      if (!kProtocol.starts_with(input.substr(line_at_, std::min(kProtocol.size(), limits_.head_bytes - line_at_)))) {
        fail(Errc::http_malformed, "the response does not begin with HTTP/");
        return Line::failed;
      }
    }
    PEERCORE_ASSERT(line_at_ <= limits_.head_bytes);
    const std::size_t at = line_at_;
    std::string_view line;
    const Line outcome = read_line(input, line_at_, limits_.head_bytes - at, line, "the response head is too long");
    if (outcome != Line::whole || line.empty()) {
      return outcome;
    }
    irregular_ = irregular_ || line_at_ - at - line.size() != kLineEnd.size();
    if (!(state_ == State::fields ? read_field(line, at) : read_status_line(line, at))) {
      return Line::failed;
    }
  }
}

bool ResponseParser::read_status_line(std::string_view line, std::size_t at) {
  const std::string_view version = line.substr(0, kStatusAt);
  head_.minor_version = version == "HTTP/1.1 " ? 1 : 0;
  if (head_.minor_version == 0 && version != "HTTP/1.0 " && version != "HTTP/2.0 " && version != "HTTP/0.9 ") {
    return fail(Errc::http_malformed, "the status line is not one of HTTP/1.0 or HTTP/1.1");
  }
  const std::string_view digits = line.substr(kStatusAt, 3);
  if (digits.size() < 3 || !std::all_of(digits.begin(), digits.end(), is_digit) ||
      (line.size() >= kReasonAt && line[kReasonAt - 1] != ' ')) {
    return fail(Errc::http_malformed, "the status is not a number of three digits");
  }
  const std::string_view reason = line.substr(std::min(kReasonAt, line.size()));
  if (reason.find('\r') != std::string_view::npos) {
    return fail(Errc::http_malformed, "the status line holds a bare CR");
  }
  head_.status = (digits[0] - '0') * 100 + (digits[1] - '0') * 10 + (digits[2] - '0');
  reason_at_ = at + line.size() - reason.size();
  reason_size_ = reason.size();
  state_ = State::fields;
  return true;
}

bool ResponseParser::read_field(std::string_view line, std::size_t at) {
  const auto offset = [&](std::string_view part) {
    return static_cast<std::uint32_t>(at + static_cast<std::size_t>(part.data() - line.data()));
  };
  const bool folded = !fields_.empty() && (line.front() == ' ' || line.front() == '\t');
  const std::size_t colon = line.find(':');
  const std::string_view value = folded ? line : without_outer_space(line.substr(colon + 1));
  if (!is_readable_value(value)) {
    return fail(Errc::http_malformed, "a header value holds NUL or a bare CR");
  }
  if (folded) {  // RFC 9112 §5.2
    fields_.back().value_size = offset(line.substr(line.size())) - fields_.back().value_at;
    irregular_ = doubtful_end_ = true;
    return true;
  }
  if (fields_.size() == limits_.headers) {
    return fail(Errc::http_too_large, "more than " + std::to_string(limits_.headers) + " header fields");
  }
  const std::string_view name = without_outer_space(line.substr(0, colon));
  if (colon == std::string_view::npos || !is_token(name)) {
    return fail(Errc::http_malformed, "a header line has no colon, or no name before it that is a token");
  }
  if (name.size() != colon) {
    irregular_ = doubtful_end_ = true;
  }
  fields_.push_back(
      {offset(name), static_cast<std::uint32_t>(name.size()), offset(value), static_cast<std::uint32_t>(value.size())});
  return true;
}

// Returns the fields as regular lines, to which their offsets refer from then on.
std::string_view ResponseParser::rewrite_fields(std::string_view input) {
  rewritten_.clear();
  for (Field& field : fields_) {
    std::string unfolded(input.substr(field.value_at, field.value_size));
    std::erase_if(unfolded, [](char c) { return c == '\r' || c == '\n'; });
    const std::string_view value = without_outer_space(unfolded);
    const auto at = static_cast<std::uint32_t>(rewritten_.size());
    rewritten_.append(input.substr(field.name_at, field.name_size)).append(":").append(value).append(kLineEnd);
    field = {at, field.name_size, at + field.name_size + 1, static_cast<std::uint32_t>(value.size())};
  }
  return rewritten_;
}

// The bytes do not move from here on: offsets become views, and the fields that matter are read.
bool ResponseParser::interpret_head(std::string_view input) {
  head_.reason = input.substr(reason_at_, reason_size_);
  const std::string_view text = irregular_ ? rewrite_fields(input) : input;
  headers_.reserve(fields_.size());
  for (const Field& field : fields_) {
    headers_.push_back({text.substr(field.name_at, field.name_size), text.substr(field.value_at, field.value_size)});
    if (!interpret_field(headers_.back())) {
      return false;
    }
  }
  head_.headers = headers_;
  return !(has_transfer_encoding_ && head_.content_length) ||
         fail(Errc::http_malformed, "Content-Length beside Transfer-Encoding");
}

bool ResponseParser::interpret_field(const Header& header) {
  const auto keep_first = [&](std::string_view& place, std::string_view name) {
    if (place.data() == nullptr && equals_ignoring_case(header.name, name)) {
      place = header.value;
    }
    return true;
  };
  const auto named = [&](std::string_view name) { return equals_ignoring_case(header.name, name); };
  switch (header.name.size()) {
    case std::string_view("upgrade").size():
      return keep_first(head_.upgrade, "upgrade");
    case std::string_view("location").size():
      return keep_first(head_.location, "location");
    case std::string_view("retry-after").size():
      return keep_first(head_.retry_after, "retry-after");
    case std::string_view("content-type").size():
      return keep_first(head_.content_type, "content-type");
    case std::string_view("connection").size():
      if (named("connection")) {
        close_ = close_ || list_contains(header.value, "close");
        head_.says_keep_alive = head_.says_keep_alive || list_contains(header.value, "keep-alive");
      }
      return true;
    case std::string_view("content-length").size():
      return !named("content-length") || read_content_length(header.value);
    case std::string_view("content-encoding").size():
      if (named("content-encoding")) {
        read_content_encoding(header.value);
      }
      return true;
    case std::string_view("transfer-encoding").size():
      if (named("transfer-encoding")) {
        read_transfer_encoding(header.value);
      }
      return true;
    default:
      return true;
  }
}

bool ResponseParser::read_content_length(std::string_view value) {
  if (head_.content_length) {
    return fail(Errc::http_malformed, "duplicate Content-Length");
  }
  std::uint64_t length = 0;
  const auto [end, error] = std::from_chars(value.data(), value.data() + value.size(), length);
  // from_chars takes digits only for an unsigned type: no sign, no space, no list.
  if (error != std::errc() || end != value.data() + value.size()) {
    return fail(Errc::http_malformed, "Content-Length is not a number of bytes");
  }
  head_.content_length = length;
  return true;
}

// The last coding decides (RFC 9112 §6.3). Others are not undone, as in aiohttp.
void ResponseParser::read_transfer_encoding(std::string_view value) {
  doubtful_end_ =
      doubtful_end_ || has_transfer_encoding_ || head_.minor_version == 0 || !equals_ignoring_case(value, "chunked");
  for (std::string_view coding = take_list_element(value); !coding.empty(); coding = take_list_element(value)) {
    has_transfer_encoding_ = true;
    head_.chunked = equals_ignoring_case(coding, "chunked");
  }
}

// Several fields are one list (RFC 9110 §5.3), but the same field twice comes from a proxy that repeats it.
void ResponseParser::read_content_encoding(std::string_view value) {
  if (head_.content_encoding.data() == nullptr || equals_ignoring_case(head_.content_encoding, value)) {
    head_.content_encoding = value;
    return;
  }
  std::string joined(head_.content_encoding);
  joined += ", ";
  joined += value;
  joined_encoding_ = std::move(joined);
  head_.content_encoding = joined_encoding_;
}

// RFC 9112 §6.3, in its order.
bool ResponseParser::decide_framing() {
  PEERCORE_ASSERT(state_ == State::fields && !informational());
  const bool stray_body = head_.status == kNoContent && (has_transfer_encoding_ || head_.content_length > 0U);
  head_.keep_alive = !close_ && !doubtful_end_ && !stray_body && (head_.minor_version == 1 || head_.says_keep_alive) &&
                     head_.status != kSwitchingProtocols;
  if (head_request_ || head_.status == kNoContent || head_.status == kNotModified ||
      head_.status == kSwitchingProtocols) {
    state_ = State::complete;
  } else if (head_.chunked) {
    state_ = State::chunk_line;
  } else if (!head_.content_length) {
    state_ = State::until_close;
    head_.keep_alive = false;
  } else if (*head_.content_length > limits_.body_bytes) {
    return fail(Errc::http_too_large, body_too_large(limits_.body_bytes));
  } else {
    remaining_ = *head_.content_length;
    state_ = remaining_ == 0 ? State::complete : State::length;
  }
  return true;
}

}  // namespace peercore::wire::http
