#pragma once

#include <cstdint>
#include <cstring>
#include <string_view>

#include "peercore/crypto/siphash.hpp"
#include "peercore/dht/message.hpp"

namespace peercore::dht {

/// Twenty bytes at a time that others cannot predict, derived from a secret so that a simulation can repeat them.
class Tokens {
 public:
  explicit Tokens(const crypto::HashKey& secret) noexcept : secret_(secret) {}

  [[nodiscard]] Token next() noexcept { return derive(Endpoint{}, ++counter_); }

  /// Always the same for the same arguments.
  [[nodiscard]] Token derive(const Endpoint& endpoint, std::uint64_t number) const noexcept {
    std::array<char, sizeof endpoint + sizeof number + 1> input{};
    std::memcpy(input.data(), &endpoint, sizeof endpoint);
    std::memcpy(&input[sizeof endpoint], &number, sizeof number);
    std::array<std::uint64_t, 3> words{};
    for (std::uint64_t& word : words) {
      ++input.back();
      word = crypto::siphash24(secret_, {input.data(), input.size()});
    }
    Token token;
    std::memcpy(token.data(), words.data(), token.size());
    return token;
  }

 private:
  crypto::HashKey secret_;
  std::uint64_t counter_ = 0;
};

}  // namespace peercore::dht
