// Linked into every benchmark, so that it measures the core as the extension runs it.
#include "peercore/base/assert.hpp"

namespace {

[[gnu::constructor]] void turn_assertions_off() { peercore::assertions_enabled = false; }

}  // namespace
