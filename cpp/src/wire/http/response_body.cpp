// The bodies of responses: the part of ResponseParser that comes after the head.
#include <algorithm>

#include "peercore/base/assert.hpp"
#include "peercore/wire/http/chunk_line.hpp"
#include "peercore/wire/http/response_parser.hpp"

#include "wire/http/body_limit.hpp"
#include "wire/http/characters.hpp"

namespace peercore::wire::http {
namespace {

// Trailers are dropped. They are checked only so that the next response is not taken for one.
bool is_trailer(std::string_view line, bool first) noexcept {
  if (line.front() == ' ' || line.front() == '\t') {
    return !first;
  }
  const std::size_t colon = line.find(':');
  return colon != std::string_view::npos && is_token(without_outer_space(line.substr(0, colon)));
}

}  // namespace

bool ResponseParser::read_length(std::string_view input, Step& done) {
  PEERCORE_ASSERT(remaining_ > 0);
  const auto size = static_cast<std::size_t>(std::min<std::uint64_t>(remaining_, input.size()));
  if (size == 0) {
    return true;
  }
  done = {Event::data, size, input.substr(0, size)};
  body_received_ += size;
  remaining_ -= size;
  if (remaining_ == 0) {
    state_ = State::complete;
  }
  return true;
}

bool ResponseParser::read_until_close(std::string_view input, Step& done) {
  if (input.size() > limits_.body_bytes - body_received_) {
    return fail(Errc::http_too_large, body_too_large(limits_.body_bytes));
  }
  if (!input.empty()) {
    done = {Event::data, input.size(), input};
    body_received_ += input.size();
  }
  return true;
}

bool ResponseParser::read_chunked(std::string_view input, Step& done) {
  std::size_t at = 0;
  Line outcome = Line::whole;
  while (outcome == Line::whole && state_ != State::complete) {
    switch (state_) {
      case State::chunk_line:
        outcome = read_chunk_line(input, at);
        break;
      case State::chunk_data:
        outcome = Line::partial;
        if (read_length(input.substr(at), done); done.event == Event::data) {
          done.consumed += at;
          state_ = remaining_ == 0 ? State::chunk_end : State::chunk_data;
          return true;
        }
        break;
      case State::chunk_end:
        outcome = read_chunk_end(input, at);
        break;
      default:
        outcome = read_trailer(input, at);
    }
  }
  done = {outcome == Line::whole ? Event::complete : Event::need_more, at};
  return outcome != Line::failed;
}

ResponseParser::Line ResponseParser::read_chunk_line(std::string_view input, std::size_t& at) {
  std::string_view line;
  const Line outcome = read_line(input, at, limits_.chunk_line_bytes, line, "the line before a chunk is too long");
  if (outcome != Line::whole) {
    return outcome;
  }
  // Readers disagree on whether LF alone ends a chunk extension.
  head_.keep_alive = head_.keep_alive && input.substr(0, at).ends_with(kLineEnd);
  if (!read_chunk_size(line)) {
    return Line::failed;
  }
  state_ = remaining_ == 0 ? State::trailers : State::chunk_data;
  return Line::whole;
}

bool ResponseParser::read_chunk_size(std::string_view line) {
  PEERCORE_ASSERT(remaining_ == 0 && body_received_ <= limits_.body_bytes);
  const std::optional<ChunkLine> read = parse_chunk_line(line);
  if (!read) {
    return fail(Errc::http_malformed, "the line before a chunk is not a size");
  }
  if (read->size > limits_.body_bytes - body_received_) {
    return fail(Errc::http_too_large, body_too_large(limits_.body_bytes));
  }
  if (read->extension_bytes > limits_.body_bytes - extension_bytes_) {
    return fail(Errc::http_too_large, "the chunk extensions are too long");
  }
  extension_bytes_ += read->extension_bytes;
  remaining_ = read->size;
  return true;
}

ResponseParser::Line ResponseParser::read_chunk_end(std::string_view input, std::size_t& at) {
  const std::string_view end = input.substr(at).starts_with('\n') ? "\n" : kLineEnd;
  const std::string_view rest = input.substr(at, end.size());
  if (!end.starts_with(rest)) {
    fail(Errc::http_malformed, "a chunk exceeds its declared size");
    return Line::failed;
  }
  if (rest.size() < end.size()) {
    return Line::partial;
  }
  at += end.size();
  state_ = State::chunk_line;
  return Line::whole;
}

ResponseParser::Line ResponseParser::read_trailer(std::string_view input, std::size_t& at) {
  PEERCORE_ASSERT(state_ == State::trailers && trailer_bytes_ <= limits_.head_bytes);
  std::string_view line;
  const std::size_t start = at;
  const Line outcome = read_line(input, at, limits_.head_bytes - trailer_bytes_, line, "the trailers are too long");
  if (outcome != Line::whole) {
    return outcome;
  }
  trailer_bytes_ += at - start;
  if (line.empty()) {
    state_ = State::complete;
    return Line::whole;
  }
  if (!is_trailer(line, trailers_ == 0)) {
    fail(Errc::http_malformed, "a trailer is not a header field");
    return Line::failed;
  }
  if (++trailers_ > limits_.headers) {
    fail(Errc::http_too_large, "more than " + std::to_string(limits_.headers) + " trailers");
    return Line::failed;
  }
  return Line::whole;
}

}  // namespace peercore::wire::http
