#include <benchmark/benchmark.h>

#include <cstddef>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "peercore/crypto/link_handshake.hpp"
#include "peercore/crypto/random.hpp"

// What begins a link and what every record of it costs, without a socket. Beside the records belongs what OpenSSL
// itself says: `openssl speed -evp aes-256-gcm`.
namespace peercore::crypto {
namespace {

using Role = LinkHandshake::Role;

LinkIdentity identity() { return LinkIdentity::create(KeyPair::generate().value(), 0).value(); }

// Both sides of a handshake; false when it does not come to an end.
bool continue_handshake(LinkHandshake& initiator, LinkHandshake& responder) {
  std::string first, second, third, nothing;
  return initiator.start(first) && responder.receive(first, second) && initiator.receive(second, third) &&
         responder.receive(third, nothing) && initiator.finished() && responder.finished();
}

// `items_per_second` are sides: one core that serves one side only does as many handshakes. With an argument of 1 every
// peer's identity is new to the other.
void handshake(benchmark::State& state) {
  const bool strangers = state.range(0) == 1;
  const LinkIdentity alice = identity(), bob = identity();
  const HashKey hash_key = random_hash_key().value();
  IdentityVerifier verifier(hash_key, strangers ? 0 : IdentityVerifier::kPairsKept);
  for ([[maybe_unused]] auto round : state) {
    LinkHandshake initiator(alice, verifier, {Role::initiator, "", {}});
    LinkHandshake responder(bob, verifier, {Role::responder, "", {}});
    if (!continue_handshake(initiator, responder)) {
      state.SkipWithError("the handshake failed");
      break;
    }
  }
  state.SetItemsProcessed(2 * state.iterations());
}
BENCHMARK(handshake)->ArgName("strangers")->Arg(0)->Arg(1);

void seal(benchmark::State& state) {
  const auto size = static_cast<std::size_t>(state.range(0));
  NoiseCipher cipher = NoiseCipher::create({}, AesGcm::Use::seal).value();
  std::string record(size + NoiseCipher::kTagBytes, 'x');
  for ([[maybe_unused]] auto round : state) {
    if (!cipher.seal(std::string_view(record).substr(0, size), record.data())) {
      state.SkipWithError("not sealed");
      break;
    }
  }
  state.SetBytesProcessed(state.iterations() * state.range(0));
}
BENCHMARK(seal)->ArgName("bytes")->Arg(200)->Arg(1024)->Arg(16384);

// A record opens once, so a thousand are sealed ahead, and opened with a fresh cipher each round.
void open(benchmark::State& state) {
  constexpr std::size_t kRecords = 1000;
  const auto size = static_cast<std::size_t>(state.range(0));
  NoiseCipher sealing = NoiseCipher::create({}, AesGcm::Use::seal).value();
  std::vector<std::string> records(kRecords);
  for (std::string& record : records) {
    if (!sealing.seal(std::string(size, 'x'), record)) {
      state.SkipWithError("not sealed");
    }
  }
  std::string out(size, '\0');
  NoiseCipher opening = NoiseCipher::create({}, AesGcm::Use::open).value();
  for ([[maybe_unused]] auto round : state) {
    if (opening.count() == kRecords) {
      opening = NoiseCipher::create({}, AesGcm::Use::open).value();
    }
    if (!opening.open(records[opening.count()], out.data())) {
      state.SkipWithError("not opened");
      break;
    }
  }
  state.SetBytesProcessed(state.iterations() * state.range(0));
}
BENCHMARK(open)->ArgName("bytes")->Arg(200)->Arg(1024)->Arg(16384);

}  // namespace
}  // namespace peercore::crypto
