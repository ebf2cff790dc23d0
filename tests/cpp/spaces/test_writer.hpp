#pragma once

#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/spaces/batch.hpp"

namespace peercore::spaces {

/// A writer with a key of its own, in the space "space".
struct TestWriter {
  crypto::KeyPair pair = crypto::KeyPair::generate().value();
  std::string id = std::string(kStartBytes, 's').append(crypto::view_of(pair.public_key()));
  Signer signer = [this](std::string_view message) { return std::string(crypto::view_of(pair.sign(message))); };

  [[nodiscard]] BatchPtr batch(Seq first, std::size_t width, const Leaf& leaf = {"m", "key", "value"}) const {
    return Batch::sign("space", {id, first, {}}, std::vector(width, leaf), signer);
  }
};

}  // namespace peercore::spaces
