#include "peercore/onion/header.hpp"

#include <algorithm>
#include <string>
#include <string_view>

#include "peercore/base/hex.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/crypto/sha256.hpp"

namespace peercore::onion {
namespace {

// The public half of a lock, and the keys that it stands for.
struct Layer {
  crypto::DhPublicKey lock_key{};
  LayerKeys keys;
};
using Layers = std::array<Layer, kMaxHops>;

Error wrong(std::string what) { return {Errc::invalid_argument, std::move(what)}; }

Result<void> check_path(std::span<const Hop> path) {
  if (path.empty() || path.size() > kMaxHops) {
    return wrong("a path must have 1 to " + std::to_string(kMaxHops) + " nodes, got " + std::to_string(path.size()));
  }
  for (std::size_t i = 0; i < path.size(); ++i) {
    const Hop& hop = path[i];
    const auto before = path.first(i);
    if (std::any_of(before.begin(), before.end(), [&](const Hop& other) { return other.id == hop.id; })) {
      return wrong("the path visits a node twice: " + to_hex(crypto::view_of(hop.id)));
    }
    if (hop.delay < std::chrono::milliseconds(0) || hop.delay > kMaxDelay) {
      return wrong("a delay must be 0 to " + std::to_string(kMaxDelay.count()) + " ms, got " +
                   std::to_string(hop.delay.count()));
    }
  }
  return {};
}

Result<void> agree(LayerCipher& cipher, const Hop& hop, const crypto::DhKeyPair& pair, Layer& layer,
                   crypto::Secret& secret) {
  const Result<crypto::Secret> agreed = pair.agree(hop.key);
  if (!agreed) {
    return wrong("the onion key of " + to_hex(crypto::view_of(hop.id)) + " is invalid: " + agreed.error().detail);
  }
  layer.lock_key = pair.public_key();
  secret = cipher.layer_secret(agreed.value(), layer.lock_key, hop.key);
  cipher.expand(secret, layer.keys);
  return {};
}

// What the hops before the last one will have appended to the routing by the time it arrives there.
void write_filler(std::span<const Layer> before, char* end_of_routing) noexcept {
  for (std::size_t i = 0; i < before.size(); ++i) {
    // Every hop moves the routing by a slot, and mixes all of it with the end of its mask.
    const std::size_t size = (i + 1) * kSlotBytes;
    char* const filler = end_of_routing - size;
    std::copy(filler + kSlotBytes, end_of_routing, filler);
    std::fill_n(end_of_routing - kSlotBytes, kSlotBytes, '\0');
    const auto& mask = before[i].keys.mask;
    mix(filler, size, mask.data() + mask.size() - size);
  }
}

void write_lock(LayerCipher& cipher, const Hop& hop, const Layer& layer, char* header) {
  const Mac mac = cipher.authenticate(layer.keys, {header + kLockBytes, kRoutingBytes});
  *header = static_cast<char>(hop.key_number);
  crypto::view_of(layer.lock_key).copy(header + 1, sizeof layer.lock_key);
  std::copy(mac.begin(), mac.end(), header + 1 + sizeof layer.lock_key);
}

}  // namespace

Result<Randomness> Randomness::draw() {
  Randomness drawn;
  constexpr std::size_t kKeyBytes = sizeof(crypto::Secret);
  std::array<std::uint8_t, kMaxHops * kKeyBytes + sizeof drawn.padding> bytes{};
  // All at once: OpenSSL asks the system for the process id each time, to detect a fork.
  Result<void> done = crypto::draw_random(bytes);
  const std::uint8_t* next = bytes.data();
  for (crypto::Secret& key : drawn.keys) {
    std::copy_n(next, kKeyBytes, key.bytes.begin());
    next += kKeyBytes;
  }
  std::copy_n(next, drawn.padding.size(), drawn.padding.begin());
  crypto::wipe(bytes.data(), bytes.size());
  return done ? Result<Randomness>(drawn) : done.error();
}

Result<Header> make_header(LayerCipher& cipher, std::span<const Hop> path, Instruction last, const Randomness& random) {
  PEERCORE_RETURN_IF_ERROR(check_path(path));
  const auto pairs = crypto::DhKeyPair::of_each(std::span(random.keys).first(path.size()));
  if (!pairs) {
    return pairs.error();
  }
  Header header;
  Layers layers;
  for (std::size_t i = 0; i < path.size(); ++i) {
    PEERCORE_RETURN_IF_ERROR(agree(cipher, path[i], pairs.value()[i], layers[i], header.layers[i]));
  }
  const Instruction::Kind on_the_way =
      last.kind == Instruction::Kind::accept ? Instruction::Kind::extend : Instruction::Kind::pass_on;
  const std::size_t end = path.size() - 1;
  char* const bytes = header.bytes.data();
  char* const routing = bytes + kLockBytes;
  const std::size_t own = kRoutingBytes - end * kSlotBytes;  // of the last hop's routing; what follows is filler
  last.delay = path[end].delay;
  write_instruction(last, routing);
  std::copy_n(random.padding.data(), own - kInstructionBytes, routing + kInstructionBytes);
  mix(routing, own, layers[end].keys.mask.data());
  write_filler({layers.data(), end}, bytes + kHeaderBytes);
  write_lock(cipher, path[end], layers[end], bytes);

  for (std::size_t i = end; i-- > 0;) {
    // The next hop's header moves into the routing, behind the instruction. Its last slot is filler and falls off.
    std::copy_backward(bytes, bytes + kRoutingBytes - kInstructionBytes, bytes + kHeaderBytes);
    write_instruction({on_the_way, path[i].delay, path[i + 1].id}, routing);
    mix(routing, kRoutingBytes, layers[i].keys.mask.data());
    write_lock(cipher, path[i], layers[i], bytes);
  }
  return header;
}

}  // namespace peercore::onion
