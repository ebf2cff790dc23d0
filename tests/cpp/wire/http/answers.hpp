#pragma once

#include <cstdint>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/wire/http/response_parser.hpp"

namespace peercore::wire::http {

/// All that reading one answer brought, as values.
struct Outcome {
  int status = 0;
  int minor_version = 0;
  std::string reason;
  std::vector<std::pair<std::string, std::string>> headers;
  std::string content_type, content_encoding, location, retry_after, upgrade;
  std::optional<std::uint64_t> content_length;
  bool chunked = false;
  bool keep_alive = false;
  std::string body;
  bool complete = false;
  std::string rest;  // of the input, after the answer
  std::string error;
  std::optional<Errc> code;

  bool operator==(const Outcome&) const = default;
};

inline std::ostream& operator<<(std::ostream& out, const Outcome& outcome) {
  return out << outcome.status << " body '" << outcome.body << "' complete " << outcome.complete << " rest '"
             << outcome.rest << "' error '" << outcome.error << "'";
}

/// How an answer is asked for and what happens at the end of the input.
struct Reading {
  bool head_request = false;
  bool closed = false;  ///< the peer closes the connection after the last byte
  ParserLimits limits{};
};

/// Reads one answer that arrives in parts, from a buffer that moves while it grows.
class AnswerReader {
 public:
  explicit AnswerReader(const Reading& how) : parser_(how.limits) { parser_.expect(how.head_request); }

  void receive(std::string_view part) {
    // A buffer of exactly the size: reading beyond it is seen by the sanitizers, views into the old one too.
    std::string grown;
    grown.reserve(outcome_.rest.size() + part.size());
    grown.append(outcome_.rest).append(part);
    outcome_.rest = std::move(grown);
    bool more = !outcome_.complete && !outcome_.code;
    while (more) {
      more = note(parser_.next(outcome_.rest));
    }
  }

  Outcome end(bool closed) {
    if (closed && !outcome_.complete && !outcome_.code) {
      note(parser_.end_of_stream());
    }
    return outcome_;
  }

 private:
  // Whether there may be more in what was received already.
  bool note(const Result<ResponseParser::Step>& read) {
    if (!read) {
      outcome_.error = read.error().message();
      outcome_.code = read.error().code;
      return false;
    }
    const ResponseParser::Step& step = read.value();
    if (step.event == ResponseParser::Event::head) {
      note_head(parser_.head());
    }
    outcome_.body += step.data;
    outcome_.complete = step.event == ResponseParser::Event::complete;
    outcome_.rest.erase(0, step.consumed);
    return step.event == ResponseParser::Event::head || step.event == ResponseParser::Event::data;
  }

  void note_head(const ResponseHead& head) {
    outcome_.status = head.status;
    outcome_.minor_version = head.minor_version;
    outcome_.reason = head.reason;
    for (const Header& header : head.headers) {
      outcome_.headers.emplace_back(header.name, header.value);
    }
    outcome_.content_type = head.content_type;
    outcome_.content_encoding = head.content_encoding;
    outcome_.location = head.location;
    outcome_.retry_after = head.retry_after;
    outcome_.upgrade = head.upgrade;
    outcome_.content_length = head.content_length;
    outcome_.chunked = head.chunked;
    outcome_.keep_alive = head.keep_alive;
  }

  ResponseParser parser_;
  Outcome outcome_;
};

/// Reads one answer from parts that end at the given places.
inline Outcome read_answer(std::string_view bytes, const Reading& how = {}, const std::vector<std::size_t>& cuts = {}) {
  AnswerReader reader(how);
  std::size_t from = 0;
  for (const std::size_t cut : cuts) {
    reader.receive(bytes.substr(from, cut - from));
    from = cut;
  }
  reader.receive(bytes.substr(from));
  return reader.end(how.closed);
}

}  // namespace peercore::wire::http
