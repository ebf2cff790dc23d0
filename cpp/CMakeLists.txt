# One folder, one library, one namespace: the target_link_libraries lines are the dependency graph.
add_library(peercore_base STATIC
  src/base/text_pool.cpp
  src/base/clock.cpp
  src/base/quick_clock.cpp
  src/base/errc.cpp
  src/base/iso_time.cpp
  src/base/json_string.cpp
  src/base/large_memory.cpp)
target_include_directories(peercore_base PUBLIC include)
target_link_libraries(peercore_base PRIVATE peercore_flags)

# The shared libcrypto, the one that Python's own ssl and hashlib modules use. A portable build has a copy inside, as it
# has of zlib and zstd; `bindings` hides their symbols.
if(PEERCORE_PORTABLE)
  set(OPENSSL_USE_STATIC_LIBS ON)
  set(ZLIB_USE_STATIC_LIBS ON)
  set(zstd_library zstd::libzstd_static)
else()
  set(zstd_library zstd::libzstd_shared)
endif()
require_package(OpenSSL DEBIAN libssl-dev 3.0 COMPONENTS Crypto)
require_package(sodium DEBIAN libsodium-dev)
add_library(peercore_crypto STATIC
  src/crypto/secret.cpp
  src/crypto/random.cpp
  src/crypto/sha1.cpp
  src/crypto/sha256.cpp
  src/crypto/hmac.cpp
  src/crypto/base64.cpp
  src/crypto/siphash.cpp
  src/crypto/id_hash.cpp
  src/crypto/ed25519.cpp
  src/crypto/verified_cache.cpp
  src/crypto/signed_entry.cpp
  src/crypto/x25519.cpp
  src/crypto/aes_ctr.cpp
  src/crypto/aes_gcm.cpp
  src/crypto/lioness.cpp
  src/crypto/noise_cipher.cpp
  src/crypto/noise_symmetric.cpp
  src/crypto/noise_xx.cpp
  src/crypto/link_identity.cpp
  src/crypto/link_handshake.cpp)
target_include_directories(peercore_crypto PRIVATE src)
target_link_libraries(peercore_crypto PUBLIC peercore_base PRIVATE OpenSSL::Crypto sodium peercore_flags)

add_library(peercore_crdt STATIC src/crdt/hlc.cpp src/crdt/vector_clock.cpp src/crdt/entry.cpp src/crdt/join.cpp)
target_link_libraries(peercore_crdt PUBLIC peercore_base PRIVATE peercore_crypto peercore_flags)

add_library(peercore_registry STATIC
  src/registry/config.cpp
  src/registry/limits.cpp
  src/registry/node_clock.cpp
  src/registry/ordered_slots.cpp
  src/registry/capability_index.cpp
  src/registry/expiry_heap.cpp
  src/registry/sketch.cpp
  src/registry/registry.cpp
  src/registry/registry_merge.cpp
  src/registry/registry_upkeep.cpp
  src/registry/gossip.cpp)
target_link_libraries(peercore_registry PUBLIC peercore_crdt peercore_crypto PRIVATE peercore_flags)

add_library(peercore_ratelimit STATIC src/ratelimit/token_bucket.cpp src/ratelimit/bucket_table.cpp)
target_link_libraries(peercore_ratelimit PUBLIC peercore_base PRIVATE peercore_flags)

add_library(peercore_queue STATIC
  src/queue/timestamp.cpp
  src/queue/json_text.cpp
  src/queue/message_id.cpp
  src/queue/retry_policy.cpp
  src/queue/quota.cpp
  src/queue/queue.cpp
  src/queue/delivery.cpp)
target_link_libraries(peercore_queue PUBLIC peercore_base PRIVATE peercore_flags)

add_library(peercore_pool STATIC
  src/pool/circuit_breaker.cpp
  src/pool/retry_after.cpp
  src/pool/retry_policy.cpp
  src/pool/peer_slots.cpp
  src/pool/latency_histogram.cpp)
target_link_libraries(peercore_pool PUBLIC peercore_base PRIVATE peercore_flags)

add_library(peercore_routing STATIC
  src/routing/peer_scores.cpp
  src/routing/multi_hop_message.cpp
  src/routing/wire_reader.cpp
  src/routing/route_cache.cpp
  src/routing/route_learning.cpp
  src/routing/forwarded_ids.cpp
  src/routing/held_messages.cpp
  src/routing/hop_lane.cpp
  src/routing/forwarding.cpp
  src/routing/forwarding_hops.cpp)
target_link_libraries(peercore_routing PUBLIC peercore_base peercore_crypto
                      PRIVATE peercore_queue peercore_wire peercore_flags)

# SQLite is linked as the shared library that Python's own sqlite3 module uses, never a copy of our own: two copies in
# one process undo each other's POSIX locks on a file that both open (decision 6).
require_package(SQLite3 DEBIAN libsqlite3-dev 3.37)
require_package(Threads DEBIAN libc6-dev)
add_library(peercore_storage STATIC
  src/storage/sqlite.cpp
  src/storage/queue_schema.cpp
  src/storage/sqlite_queue_store.cpp
  src/storage/sqlite_queue_housekeeping.cpp
  src/storage/queue_connection.cpp
  src/storage/commit_gate.cpp
  src/storage/lock_fairness.cpp
  src/storage/job.cpp
  src/storage/group_commit.cpp
  src/storage/queue_engine.cpp)
target_include_directories(peercore_storage PRIVATE src)
target_link_libraries(peercore_storage PUBLIC peercore_queue Threads::Threads PRIVATE SQLite::SQLite3 peercore_flags)

# Sans-I/O codecs of what goes over a connection. zlib and zstd are the shared ones; Python has the former too.
require_package(ZLIB DEBIAN zlib1g-dev 1.2)
require_package(zstd DEBIAN libzstd-dev 1.5 CONFIG)
# RFC 6455's frames. Its version macro is wrong, so no version is asked for.
require_package(wslay DEBIAN libwslay-dev CONFIG)
add_library(peercore_wire STATIC
  src/wire/http/field.cpp
  src/wire/http/chunk_line.cpp
  src/wire/http/response_parser.cpp
  src/wire/http/response_body.cpp
  src/wire/http/request_writer.cpp
  src/wire/http/url.cpp
  src/wire/http/target.cpp
  src/wire/http/content_decoder.cpp
  src/wire/json/text.cpp
  src/wire/cbor/real.cpp
  src/wire/cbor/text.cpp
  src/wire/cbor/time.cpp
  src/wire/cbor/flaw.cpp
  src/wire/websocket/utf8.cpp
  src/wire/websocket/codec.cpp
  src/wire/websocket/endpoint.cpp
  src/wire/websocket/handshake.cpp)
target_link_libraries(peercore_wire PUBLIC peercore_base
                      PRIVATE peercore_crypto ZLIB::ZLIB ${zstd_library} wslay peercore_flags)

add_library(peercore_link STATIC
  src/link/settings.cpp
  src/link/violation.cpp
  src/link/byte_queue.cpp
  src/link/payload_codec.cpp
  src/link/message_format.cpp
  src/link/outgoing_lane.cpp
  src/link/incoming_lane.cpp
  src/link/frame.cpp
  src/link/record.cpp
  src/link/liveness.cpp
  src/link/session.cpp
  src/link/link.cpp
  src/link/link_receive.cpp
  src/link/link_output.cpp)
target_link_libraries(peercore_link PUBLIC peercore_base peercore_crypto PRIVATE ${zstd_library} peercore_flags)

add_library(peercore_onion STATIC
  src/onion/packet.cpp
  src/onion/layer_cipher.cpp
  src/onion/header.cpp
  src/onion/packet_writer.cpp
  src/onion/reply_block.cpp
  src/onion/replay_filter.cpp
  src/onion/packet_reader.cpp
  src/onion/circuit_end.cpp
  src/onion/circuit_stream.cpp
  src/onion/circuit_table.cpp)
target_link_libraries(peercore_onion PUBLIC peercore_base peercore_crypto PRIVATE peercore_flags)

# The I/O runtime: performers only. asio and OpenSSL stay inside its sources.
require_package(OpenSSL DEBIAN libssl-dev 3.0 COMPONENTS Crypto SSL)
find_path(ASIO_INCLUDE_DIR asio.hpp)
if(NOT ASIO_INCLUDE_DIR)
  message(FATAL_ERROR "asio was not found. On Debian: apt-get install libasio-dev")
endif()
add_library(peercore_net STATIC
  src/net/shared_channel.cpp
  src/net/system_calls.cpp
  src/net/fork_guard.cpp
  src/net/random_pool.cpp
  src/net/poller.cpp
  src/net/timer_heap.cpp
  src/net/inbox.cpp
  src/net/local_stream.cpp
  src/net/loop_driver.cpp
  src/net/loop_thread.cpp
  src/net/address.cpp
  src/net/plain_stream.cpp
  src/net/tls_authorities.cpp
  src/net/tls_verify.cpp
  src/net/tls_context.cpp
  src/net/tls_engine.cpp
  src/net/tls_stream.cpp
  src/net/connect_race.cpp
  src/net/io_thread.cpp
  src/net/resolver.cpp
  src/net/dialer.cpp
  src/net/doorbell.cpp
  src/net/listener.cpp
  src/net/http_connection.cpp
  src/net/http_lease.cpp
  src/net/http_origin.cpp)
target_include_directories(peercore_net PRIVATE src)
target_include_directories(peercore_net SYSTEM PRIVATE ${ASIO_INCLUDE_DIR})
target_compile_definitions(peercore_net PRIVATE ASIO_STANDALONE ASIO_NO_DEPRECATED)
target_link_libraries(peercore_net PUBLIC peercore_base peercore_pool peercore_wire Threads::Threads
                      PRIVATE OpenSSL::SSL peercore_flags)

# Links to other nodes on a loop: the only component that puts net and link together.
add_library(peercore_node STATIC
  src/node/config.cpp
  src/node/endpoint.cpp
  src/node/handshakes.cpp
  src/node/connection.cpp
  src/node/node.cpp
  src/node/node_links.cpp
  src/node/node_peers.cpp
  src/node/relay.cpp)
target_link_libraries(peercore_node PUBLIC peercore_net peercore_link PRIVATE peercore_flags)

# What nearly every source includes is parsed once.
target_precompile_headers(
  peercore_base PRIVATE <algorithm> <array> <chrono> <cstdint> <functional> <memory> <optional> <span> <string>
                        <string_view> <unordered_map> <utility> <vector>)
foreach(component crypto crdt registry ratelimit queue pool routing storage wire link onion net node)
  target_precompile_headers(peercore_${component} REUSE_FROM peercore_base)
endforeach()

if(PEERCORE_PYTHON)
  add_subdirectory(bindings)
endif()
