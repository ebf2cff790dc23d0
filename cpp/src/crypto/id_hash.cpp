#include "peercore/crypto/id_hash.hpp"

namespace peercore::crypto {

IdHash::IdHash(const HashKey& key) noexcept : key_(key) {
  char count = 0;
  const auto derive = [&] {
    ++count;
    return siphash24(key, {&count, 1});
  };
  for (HashKey& pair : pair_keys_) {
    pair = {derive(), derive()};
  }
  fold_key_ = {derive(), derive()};
  size_key_ = derive();
}

}  // namespace peercore::crypto
