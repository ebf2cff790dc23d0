#include "peercore/onion/circuit_end.hpp"

#include <algorithm>
#include <string>

#include "peercore/base/big_endian.hpp"
#include "peercore/onion/packet_writer.hpp"

namespace peercore::onion {
namespace {

constexpr std::size_t kPlainBytes = kCellSizeBytes + kCellRoom;

void apply_layers(std::vector<crypto::AesCtr>& layers, char* body) {
  for (crypto::AesCtr& layer : layers) {
    layer.apply(body, kCellBodyBytes);
  }
}

}  // namespace

Result<CircuitEnd> CircuitEnd::create(const crypto::Secret& sending, const crypto::Secret& receiving) {
  Result<crypto::NoiseCipher> sender = crypto::NoiseCipher::create(sending, crypto::AesGcm::Use::seal);
  if (!sender) {
    return sender.error();
  }
  Result<crypto::NoiseCipher> receiver = crypto::NoiseCipher::create(receiving, crypto::AesGcm::Use::open);
  if (!receiver) {
    return receiver.error();
  }
  return CircuitEnd(std::move(sender).value(), std::move(receiver).value());
}

Result<CircuitEnd> CircuitEnd::open(LayerCipher& cipher, std::span<const Hop> path, std::string_view content,
                                    const Randomness& random, std::string& packet) {
  const Result<Header> header = make_header(cipher, path, {Instruction::Kind::accept, {}, {}}, random);
  if (!header) {
    return header.error();
  }
  const auto& [bytes, layers] = header.value();
  const std::size_t relays = path.size() - 1;
  PEERCORE_RETURN_IF_ERROR(
      write_packet(cipher, {bytes.data(), bytes.size()}, {layers.data(), path.size()}, content, kOpeningBytes, packet));
  const CircuitKeys last = cipher.circuit_keys(layers[relays]);
  Result<CircuitEnd> end = create(last.there, last.back);
  for (std::size_t i = 0; end && i < relays; ++i) {
    const CircuitKeys keys = cipher.circuit_keys(layers[i]);
    end.value().there_.emplace_back().set_key(keys.there);
    end.value().back_.emplace_back().set_key(keys.back);
  }
  return end;
}

Result<CircuitEnd> CircuitEnd::accept(const CircuitKeys& keys) { return create(keys.back, keys.there); }

Result<void> CircuitEnd::write(CircuitId id, std::string_view text, char* cell) {
  char* const body = put_number<kCellIdBytes>(cell, id);
  char* const at = put_number<kCellSizeBytes>(body, text.size());
  std::fill(std::copy(text.begin(), text.end(), at), body + kPlainBytes, '\0');
  PEERCORE_RETURN_IF_ERROR(sender_.seal({body, kPlainBytes}, body));
  apply_layers(there_, body);
  return {};
}

Result<std::string_view> CircuitEnd::read(char* cell) {
  char* const body = cell + kCellIdBytes;
  apply_layers(back_, body);
  const Result<std::size_t> opened = receiver_.open({body, kCellBodyBytes}, body);
  if (!opened) {
    return opened.error();
  }
  const std::size_t size = get_number<kCellSizeBytes>(body);
  if (size > kCellRoom) {
    return Error{Errc::link_protocol, "a cell says that its text has " + std::to_string(size) + " bytes"};
  }
  return std::string_view(body + kCellSizeBytes, size);
}

}  // namespace peercore::onion
