#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <list>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>

#include "peercore/base/clock.hpp"
#include "peercore/crypto/aes_ctr.hpp"
#include "peercore/crypto/siphash.hpp"
#include "peercore/onion/cell.hpp"
#include "peercore/onion/layer_cipher.hpp"

namespace peercore::onion {

/// For tables of circuits: their ids are chosen by others. `key` is drawn for each (`crypto::random_hash_key`).
struct CircuitIdHash {
  crypto::HashKey key;
  std::size_t operator()(CircuitId id) const noexcept {
    return crypto::siphash13(key, {reinterpret_cast<const char*>(&id), sizeof id});
  }
};

/// The circuits that lead over a relay: where a cell goes next, and the layer of encryption that this relay takes off
/// or adds.
///
/// Not thread-safe. A circuit takes about 2 KB. When there are `max_circuits`, the one that was silent for longest
/// makes room for the next: its user finds out by `pass`, and opens another.
class CircuitTable {
 public:
  /// One side of a circuit.
  struct Leg {
    std::string peer;
    CircuitId id = 0;
  };

  CircuitTable(const crypto::HashKey& hash_key, std::size_t max_circuits)
      : max_circuits_(max_circuits), legs_(16, CircuitIdHash{hash_key}) {}

  /// Cells from `from` go to `to` from now on, and the other way round. False when a leg's id is in use.
  [[nodiscard]] bool add(Leg from, Leg to, const CircuitKeys& keys, Seconds now);

  /// Re-encrypts a cell in place and returns the next hop. Null when `from` has no such circuit here;
  /// the cell is as it was then. The text is valid until the table changes.
  [[nodiscard]] const std::string* pass(std::string_view from, char* cell, Seconds now);

  /// Forgets a circuit, and returns its other side. Nothing when `from` has no such circuit here.
  [[nodiscard]] std::optional<Leg> remove(std::string_view from, CircuitId id);
  /// Forgets those over which nothing has gone since `before`, and their keys.
  void remove_idle(Seconds before);

  [[nodiscard]] std::size_t size() const noexcept { return circuits_.size(); }

 private:
  struct Circuit {
    std::array<Leg, 2> legs;
    std::array<crypto::AesCtr, 2> layers;  ///< for cells from the leg of the same number
    Seconds used_at{0};
  };
  using Circuits = std::list<Circuit>;
  struct End {
    Circuits::iterator circuit;
    std::size_t leg;
  };
  using Legs = std::unordered_map<CircuitId, End, CircuitIdHash>;

  [[nodiscard]] Legs::iterator find(std::string_view from, CircuitId id);
  void erase(Circuits::iterator circuit);

  std::size_t max_circuits_;
  Circuits circuits_;  ///< the one used last is the first
  Legs legs_;
};

}  // namespace peercore::onion
