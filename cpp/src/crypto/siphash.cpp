#include "peercore/crypto/siphash.hpp"

#include <bit>
#include <cstddef>
#include <cstring>

namespace peercore::crypto {
namespace {

static_assert(std::endian::native == std::endian::little, "words are read as they lie in memory");

struct State {
  std::uint64_t a, b, c, d;

  template <int Count>
  void rounds() noexcept {
    for (int i = 0; i < Count; ++i) {
      a += b;
      c += d;
      b = std::rotl(b, 13) ^ a;
      d = std::rotl(d, 16) ^ c;
      a = std::rotl(a, 32);
      c += b;
      a += d;
      b = std::rotl(b, 17) ^ c;
      d = std::rotl(d, 21) ^ a;
      c = std::rotl(c, 32);
    }
  }

  template <int Count>
  void take(std::uint64_t word) noexcept {
    d ^= word;
    rounds<Count>();
    a ^= word;
  }
};

template <int Compression, int Finalization>
[[gnu::noinline]] std::uint64_t siphash(const HashKey& key, std::string_view bytes) noexcept {
  State state{key.first ^ 0x736f6d6570736575U, key.second ^ 0x646f72616e646f6dU, key.first ^ 0x6c7967656e657261U,
              key.second ^ 0x7465646279746573U};
  std::uint64_t last = static_cast<std::uint64_t>(bytes.size()) << 56U;
  for (; bytes.size() >= sizeof(std::uint64_t); bytes.remove_prefix(sizeof(std::uint64_t))) {
    std::uint64_t word = 0;
    std::memcpy(&word, bytes.data(), sizeof word);
    state.take<Compression>(word);
  }
  for (std::size_t i = 0; i < bytes.size(); ++i) {
    last |= static_cast<std::uint64_t>(static_cast<unsigned char>(bytes[i])) << (8 * i);
  }
  state.take<Compression>(last);
  state.c ^= 0xff;
  state.rounds<Finalization>();
  return state.a ^ state.b ^ state.c ^ state.d;
}

}  // namespace

std::uint64_t siphash13(const HashKey& key, std::string_view bytes) noexcept { return siphash<1, 3>(key, bytes); }
std::uint64_t siphash24(const HashKey& key, std::string_view bytes) noexcept { return siphash<2, 4>(key, bytes); }

}  // namespace peercore::crypto
