// Content codings on any bytes: the decoder ends, keeps its limits, says the same however the bytes are cut; and what
// was encoded comes out as it went in.

#include <algorithm>
#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "byte_reader.hpp"
#include "peercore/wire/http/content_decoder.hpp"
#include "wire/http/encoded.hpp"

namespace peercore::fuzz {
namespace {

using wire::http::ContentDecoder;
using wire::http::DecoderLimits;

constexpr std::array<const char*, 8> kCodings{"gzip",          "deflate",       "zstd",       "identity",
                                              "deflate, gzip", "zstd, deflate", "gzip, zstd", "deflate, zstd, gzip"};

struct Decoded {
  std::string body;
  std::optional<Errc> code;
};

Decoded decode(std::string_view coding, std::string_view bytes, std::size_t cut, const DecoderLimits& limits) {
  auto decoder = ContentDecoder::create(coding, limits);
  require(decoder.ok(), "these codings are known");
  Decoded result;
  for (const std::string_view part : {bytes.substr(0, cut), bytes.substr(cut)}) {
    if (const auto fed = decoder.value()->feed(part, result.body); !fed) {
      result.code = fed.error().code;
      return result;
    }
  }
  if (const auto done = decoder.value()->finish(result.body); !done) {
    result.code = done.error().code;
  }
  return result;
}

void check_any(std::string_view coding, std::string_view bytes, std::size_t cut) {
  DecoderLimits limits;
  limits.output_bytes = 100'000;
  const Decoded whole = decode(coding, bytes, bytes.size(), limits);
  require(whole.body.size() <= limits.output_bytes, "output is bounded");
  const Decoded parts = decode(coding, bytes, cut, limits);
  // How much of a bomb had come when it was noticed depends on the cut, and with it which of its faults comes first.
  require(parts.code.has_value() == whole.code.has_value() || whole.code == Errc::http_too_large ||
              parts.code == Errc::http_too_large,
          "cuts change no outcome");
  require(whole.code || parts.code || parts.body == whole.body, "cuts change no body");
  // libdeflate checks less of a member's header than zlib does, so it may accept more.
  limits.held_bytes = 200;
  const Decoded held = decode(coding, bytes, cut, limits);
  require(held.body.size() <= limits.output_bytes, "output that was held back is bounded");
  require(whole.code || (!held.code && held.body == whole.body), "holding input back changes no body");
}

struct Encoder {
  const char* coding;
  std::string (*encode)(std::string_view text);
};

const std::array<Encoder, 4> kEncoders{{{"gzip", wire::http::gzipped},
                                        {"deflate", wire::http::with_zlib_header},
                                        {"deflate", wire::http::raw_deflated},
                                        {"zstd", [](std::string_view text) { return wire::http::zstd_frame(text); }}}};

void check_encoded(std::string_view text, const Encoder& encoder, std::size_t cut) {
  const std::string bytes = encoder.encode(text);
  const Decoded outcome = decode(encoder.coding, bytes, std::min(cut, bytes.size()), {});
  require(!outcome.code && outcome.body == text, "what was encoded is decoded");
}

}  // namespace
}  // namespace peercore::fuzz

// The first byte chooses the coding, the second where the rest is cut.
extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  peercore::fuzz::ByteReader choices(data, size);
  const std::uint8_t choice = choices.byte();
  const std::size_t cut = choices.byte();
  const std::size_t used = std::min<std::size_t>(size, 2);
  const std::string_view bytes(reinterpret_cast<const char*>(data) + used, size - used);
  peercore::fuzz::check_any(peercore::fuzz::kCodings[choice % 8U], bytes, std::min(cut, bytes.size()));
  peercore::fuzz::check_encoded(bytes, peercore::fuzz::kEncoders[choice % 4U], cut);
  return 0;
}
