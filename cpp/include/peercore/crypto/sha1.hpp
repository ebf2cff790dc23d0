#pragma once

#include <array>
#include <cstdint>
#include <string_view>

#include "peercore/base/result.hpp"

namespace peercore::crypto {

using Sha1Digest = std::array<std::uint8_t, 20>;

/// SHA-1, only for the WebSocket handshake (RFC 6455), where it has no security role. Thread-safe. Errc::crypto_failed
/// when OpenSSL's configuration does not allow it.
[[nodiscard]] Result<Sha1Digest> sha1(std::string_view bytes);

}  // namespace peercore::crypto
