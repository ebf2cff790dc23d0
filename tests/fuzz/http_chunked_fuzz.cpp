// Chunked bodies: any bytes after a head that announces chunks, and bodies that our own writer made, which must come
// out as they went in.

#include <algorithm>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "byte_reader.hpp"
#include "peercore/wire/http/chunk_line.hpp"
#include "peercore/wire/http/request_writer.hpp"
#include "wire/http/answers.hpp"

namespace peercore::fuzz {
namespace {

using wire::http::Outcome;
using wire::http::read_answer;

constexpr std::string_view kHead = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

void check_any(std::string_view body, std::size_t cut) {
  const std::string bytes = std::string(kHead).append(body);
  const Outcome whole = read_answer(bytes);
  require(whole.status == 200, "the head is read");
  require(!whole.complete || whole.body.size() + 3 <= body.size(), "chunks only add bytes");
  const Outcome parts = read_answer(bytes, {}, {kHead.size() + cut});
  require(parts.code == whole.code && parts.error == whole.error && (whole.code || parts == whole),
          "cuts change nothing");
  if (whole.complete) {
    const Outcome again = read_answer(bytes.substr(0, bytes.size() - whole.rest.size()));
    require(again.complete && again.rest.empty() && again.body == whole.body, "what follows changes nothing");
  }
}

// Chunks as long as the first bytes say, of what follows them.
void check_written(ByteReader& choices, std::string_view data) {
  std::string bytes(kHead);
  std::string body;
  std::vector<std::size_t> cuts;
  while (!choices.done()) {
    const std::string_view part = data.substr(0, std::min<std::size_t>(choices.byte(), data.size()));
    wire::http::append_chunk(bytes, part);
    body += part;
    cuts.push_back(bytes.size() - std::min<std::size_t>(choices.below(8), bytes.size() - kHead.size()));
  }
  wire::http::append_last_chunk(bytes);
  std::sort(cuts.begin(), cuts.end());
  const Outcome outcome = read_answer(bytes + "rest", {}, cuts);
  require(outcome.complete && outcome.body == body && outcome.rest == "rest", "what was written is read");
}

void check_line(std::string_view line) {
  if (const auto read = wire::http::parse_chunk_line(line)) {
    require(read->extension_bytes < line.size(), "a size has digits");
    std::string written;
    wire::http::append_chunk_line(written, read->size);
    written.resize(written.size() - 2);
    require(wire::http::parse_chunk_line(written)->size == read->size, "a size survives being written");
  }
}

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  const std::string_view bytes(reinterpret_cast<const char*>(data), size);
  peercore::fuzz::check_any(bytes, size == 0 ? 0 : data[0] % size);
  peercore::fuzz::check_line(bytes);
  peercore::fuzz::ByteReader choices(data, size);
  peercore::fuzz::check_written(choices, bytes);
  return 0;
}
