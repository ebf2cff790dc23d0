// Any datagram is parsed or refused, and what is parsed reads the same after being written again.

#include "byte_reader.hpp"
#include "peercore/dht/message.hpp"
#include "peercore/dht/record.hpp"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  using namespace peercore::dht;
  using peercore::fuzz::require;
  const std::string_view bytes(reinterpret_cast<const char*>(data), size);
  const auto message = parse_datagram(bytes);
  if (const auto* request = std::get_if<Request>(&message)) {
    const std::string written = write_request(*request);
    require(written.size() <= size, "the shortest form is written");
    require(write_request(std::get<Request>(parse_datagram(written))) == written, "a request reads the same");
  } else if (const auto* response = std::get_if<Response>(&message)) {
    const std::string written = write_contacts(response->token, response->contacts);
    require(std::get<Response>(parse_datagram(written)).contacts == response->contacts, "contacts read the same");
    require(response->value.empty() || decode_value(response->value), "a value can be decoded");
  }
  for (const std::string_view magic : {"PCR1", "PCP1"}) {
    const std::string value = encode_value(Bytes{std::string(magic).append(bytes.substr(0, kMaxRecordBody))});
    const auto parsed = SignedValue::parse(value);
    require(!parsed || !parsed->verify(parsed->entries.back()), "no signature is guessed");
  }
  return 0;
}
