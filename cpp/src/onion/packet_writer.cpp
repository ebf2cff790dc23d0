#include "peercore/onion/packet_writer.hpp"

namespace peercore::onion {
namespace {

Result<void> check(std::string_view content, std::size_t packet_size) {
  if (!is_packet_size(packet_size)) {
    return Error{Errc::invalid_argument, "no packet has " + std::to_string(packet_size) + " bytes"};
  }
  if (content.size() > content_room(packet_size)) {
    return Error{Errc::link_too_large, "a packet of " + std::to_string(packet_size) + " bytes has room for " +
                                           std::to_string(content_room(packet_size)) + ", got " +
                                           std::to_string(content.size())};
  }
  return {};
}

}  // namespace

Result<void> write_packet(LayerCipher& cipher, std::span<const Hop> path, std::string_view content,
                          std::size_t packet_size, const Randomness& random, std::string& out) {
  // Before the header, which costs a thousand times as much.
  PEERCORE_RETURN_IF_ERROR(check(content, packet_size));
  const Result<Header> header = make_header(cipher, path, {Instruction::Kind::deliver, {}, {}}, random);
  if (!header) {
    return header.error();
  }
  const auto& [bytes, layers] = header.value();
  return write_packet(cipher, {bytes.data(), bytes.size()}, {layers.data(), path.size()}, content, packet_size, out);
}

Result<void> write_packet(LayerCipher& cipher, std::string_view header, std::span<const crypto::Secret> layers,
                          std::string_view content, std::size_t packet_size, std::string& out) {
  PEERCORE_RETURN_IF_ERROR(check(content, packet_size));
  out = header;
  out.resize(packet_size);
  char* const payload = out.data() + header.size();
  const std::size_t size = packet_size - header.size();
  write_content(content, payload, size);
  for (std::size_t i = layers.size(); i-- > 0;) {
    LayerKeys keys;
    cipher.expand(layers[i], keys);
    cipher.payload().encrypt(keys.payload, payload, size);
  }
  return {};
}

}  // namespace peercore::onion
