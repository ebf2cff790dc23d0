#include "peercore/onion/circuit_table.hpp"

#include <iterator>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/base/big_endian.hpp"

namespace peercore::onion {

bool CircuitTable::add(Leg from, Leg to, const CircuitKeys& keys, Seconds now) {
  if (from.id == to.id || legs_.contains(from.id) || legs_.contains(to.id)) {
    return false;
  }
  if (circuits_.size() >= max_circuits_) {
    erase(std::prev(circuits_.end()));
  }
  Circuit& circuit = circuits_.emplace_front();
  circuit.legs = {std::move(from), std::move(to)};
  circuit.layers[0].set_key(keys.there);
  circuit.layers[1].set_key(keys.back);
  circuit.used_at = now;
  for (std::size_t leg = 0; leg < circuit.legs.size(); ++leg) {
    legs_.emplace(circuit.legs[leg].id, End{circuits_.begin(), leg});
  }
  return true;
}

CircuitTable::Legs::iterator CircuitTable::find(std::string_view from, CircuitId id) {
  const auto found = legs_.find(id);
  return found == legs_.end() || found->second.circuit->legs[found->second.leg].peer == from ? found : legs_.end();
}

const std::string* CircuitTable::pass(std::string_view from, char* cell, Seconds now) {
  const auto found = find(from, get_number<kCellIdBytes>(cell));
  if (found == legs_.end()) {
    return nullptr;
  }
  const auto [circuit, leg] = found->second;
  circuits_.splice(circuits_.begin(), circuits_, circuit);
  circuit->used_at = now;
  const Leg& other = circuit->legs[1 - leg];
  circuit->layers[leg].apply(put_number<kCellIdBytes>(cell, other.id), kCellBodyBytes);
  return &other.peer;
}

std::optional<CircuitTable::Leg> CircuitTable::remove(std::string_view from, CircuitId id) {
  const auto found = find(from, id);
  if (found == legs_.end()) {
    return std::nullopt;
  }
  const auto [circuit, leg] = found->second;
  Leg other = std::move(circuit->legs[1 - leg]);
  erase(circuit);
  return other;
}

void CircuitTable::remove_idle(Seconds before) {
  while (!circuits_.empty() && circuits_.back().used_at < before) {
    erase(std::prev(circuits_.end()));
  }
}

void CircuitTable::erase(Circuits::iterator circuit) {
  PEERCORE_ASSERT(legs_.size() == 2 * circuits_.size());
  for (const Leg& leg : circuit->legs) {
    legs_.erase(leg.id);
  }
  circuits_.erase(circuit);
}

}  // namespace peercore::onion
