// Answers of any bytes: the parser ends, keeps within them, and says the same however they are cut.

#include <cstdint>
#include <string>
#include <string_view>

#include "byte_reader.hpp"
#include "wire/http/answers.hpp"

namespace peercore::fuzz {
namespace {

using wire::http::is_token;
using wire::http::Outcome;
using wire::http::read_answer;
using wire::http::Reading;

// Small limits, so that an input of a few hundred bytes reaches them.
Reading reading(std::uint8_t choice) {
  Reading how;
  how.head_request = (choice & 1U) != 0;
  how.closed = (choice & 4U) != 0;
  if ((choice & 8U) != 0) {
    how.limits = {200, 6, 12, 2, 60};
  }
  return how;
}

void check_answer(const Outcome& outcome, const Reading& how) {
  require(outcome.status >= 0 && outcome.status <= 999, "a status has three digits");
  require(outcome.headers.size() <= how.limits.headers, "fields are bounded");
  require(outcome.body.size() <= how.limits.body_bytes, "bodies are bounded");
  for (const auto& [name, value] : outcome.headers) {
    require(is_token(name) && value.find_first_of(std::string_view("\r\n\0", 3)) == std::string::npos,
            "no field can end its line");
  }
  require(outcome.status == 101 || outcome.status / 100 != 1, "interim answers are not answers");
  require(!(outcome.chunked && outcome.content_length), "one way to end");
  if (outcome.complete && outcome.content_length && !outcome.body.empty()) {
    require(outcome.body.size() == *outcome.content_length, "a body is as long as it says");
  }
  require(outcome.complete || !outcome.code || !outcome.error.empty(), "an error says what is wrong");
  require(!how.closed || outcome.complete || outcome.code.has_value(), "after the last byte it is known");
}

void check_cuts(std::string_view bytes, const Reading& how, std::size_t cut) {
  const Outcome whole = read_answer(bytes, how);
  check_answer(whole, how);
  std::vector<std::size_t> every_byte;
  for (std::size_t at = 1; at < bytes.size(); ++at) {
    every_byte.push_back(at);
  }
  for (const auto& cuts : {every_byte, std::vector<std::size_t>{cut}}) {
    Outcome parts = read_answer(bytes, how, cuts);
    require(parts.code == whole.code && parts.error == whole.error, "cuts change no error");
    if (!whole.code) {
      require(parts == whole, "cuts change no answer");
    }
  }
}

}  // namespace
}  // namespace peercore::fuzz

// The first byte chooses how the answer is asked for, the second where the rest is cut.
extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  peercore::fuzz::ByteReader choices(data, size);
  const auto how = peercore::fuzz::reading(choices.byte());
  const std::size_t cut = choices.byte();
  const std::size_t used = std::min<std::size_t>(size, 2);
  const std::string_view bytes(reinterpret_cast<const char*>(data) + used, size - used);
  peercore::fuzz::check_cuts(bytes, how, std::min(cut, bytes.size()));
  return 0;
}
