#pragma once

#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "base/python_api.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/crypto/signed_entry.hpp"
#include "peercore/crypto/verified_cache.hpp"

namespace peercore::bindings {

/// What is known of an entry's signature. `kVerdictNames` has their names for Python, in this order.
enum class Verdict : std::uint8_t {
  valid,
  known_valid,    ///< from the cache
  known_invalid,  ///< from the cache
  invalid,
  no_signature,
  no_public_key,
  untrusted,   ///< the key is not one of the trusted ones
  ambiguous,   ///< an id contains the delimiter of scheme v1
  malformed,   ///< an attribute is missing, of another type or too large
  unverified,  ///< not looked at yet
};
inline constexpr const char* kVerdictNames[] = {"valid",        "known_valid",   "known_invalid", "invalid",
                                                "no_signature", "no_public_key", "untrusted",     "ambiguous",
                                                "malformed",    "unverified"};

/// The half of a validator that needs no Python. Shared with the batches that a worker thread checks.
struct VerifierState {
  VerifierState(crypto::SignatureScheme scheme_, const crypto::HashKey& key,
                const crypto::VerifiedCache::Config& config)
      : scheme(scheme_), cache(key, config) {}

  const crypto::SignatureScheme scheme;
  crypto::VerifiedCache cache;
  // Under the GIL:
  std::string scratch;  ///< the content that is looked up
  long long validations = 0;
  long long hits = 0;
};

/// A signature that has to be checked. Owns all it needs.
struct Question {
  crypto::PublicKey public_key{};
  crypto::Signature signature{};
  std::string message;
  std::string content;             ///< the cache's key
  std::uint64_t content_hash = 0;  ///< of it

  /// Checks it and keeps the answer. Needs no GIL.
  [[nodiscard]] bool ask(VerifierState& state, Seconds now) const;
};

/// What can be said of an entry's signature without checking it; `unverified` with a question to be asked. Nothing with
/// a Python error set: KeyboardInterrupt and the like, no fault of the entry.
[[nodiscard]] std::optional<std::pair<Verdict, Question>> examine(VerifierState& state, PyObject* entry,
                                                                  PyObject* trusted, Seconds now);

/// `now` as Python passes it: seconds as a float, or None for this machine's monotonic clock. False with an error set.
[[nodiscard]] bool to_seconds(PyObject* now, Seconds& out);

/// The state of a `_core.EntryVerifier`. Null with TypeError set for another object.
[[nodiscard]] const std::shared_ptr<VerifierState>* state_of(PyObject* object);

}  // namespace peercore::bindings
