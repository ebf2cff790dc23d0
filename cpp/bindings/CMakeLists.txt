set(PYBIND11_FINDPYTHON ON)
set(Python_FIND_UNVERSIONED_NAMES FIRST)  # the `python3` of the PATH, not the newest one
require_package(Python DEBIAN python3-dev 3.10 COMPONENTS Interpreter Development.Module)

include(RequireGil)
include(RequirePybind11)
require_pybind11()

pybind11_add_module(_core
  module.cpp
  registration.cpp
  gil.cpp
  pickling.cpp
  errors.cpp
  runtime.cpp
  coroutine.cpp
  coroutine_results.cpp
  coroutine_introspection.cpp
  native_method.cpp
  override_guard.cpp
  key.cpp
  dict_items.cpp
  rate_limit_config.cpp
  rate_limiter.cpp
  rate_limit_checks.cpp
  endpoint_rate_limiter.cpp
  completion.cpp
  queue_messages.cpp
  queue_engine.cpp
  queue_enqueue.cpp
  json.cpp
  json_keys.cpp
  json_reader.cpp
  json_writer.cpp
  cbor.cpp
  cbor_reader.cpp
  cbor_writer.cpp
  cbor_scalars.cpp
  cbor_refusal.cpp
  datetime.cpp
  snapshot.cpp
  identity.cpp
  link_handshake.cpp
  entry_fields.cpp
  entry_verifier.cpp
  entry_batch.cpp
  registry_values.cpp
  entry_reader.cpp
  registry_entry.cpp
  entry_table.cpp
  entry_table_queries.cpp
  entry_table_type.cpp
  entry_table_gossip.cpp
  entry_json.cpp
  entry_wire.cpp
  distributed_registry.cpp
  agents.cpp
  circuit_breaker.cpp
  circuit_breaker_attributes.cpp
  pool_counters.cpp
  http_parser.cpp
  websocket.cpp
  websocket_stream.cpp
  websocket_receive.cpp
  websocket_handshake.cpp
  wakeups.cpp
  loop_future.cpp
  loop_io.cpp
  large_bytes.cpp
  http_peer.cpp
  http_settings.cpp
  context_codec.cpp
  http_submission.cpp
  http_request.cpp
  http_exchange.cpp
  http_exchange_waiting.cpp
  http_peer_type.cpp
  http_pool.cpp
  http_retry.cpp
  gossip_messages.cpp
  routing_result.cpp
  message_router.cpp
  message_router_sends.cpp
  message_router_state.cpp
  message_router_type.cpp
  multi_hop.cpp
  multi_hop_reader.cpp
  multi_hop_router.cpp
  route_learning.cpp
  node_message.cpp
  relay.cpp
  onion.cpp
  circuit_lines.cpp
  circuit_carrier.cpp
  node_host.cpp
  node_host_receive.cpp
  node_calls.cpp
  node.cpp)
target_link_libraries(_core PRIVATE peercore_ratelimit peercore_storage peercore_crypto peercore_registry
                      peercore_pool peercore_routing peercore_wire peercore_net peercore_node peercore_onion
                      peercore_flags)
# Which function, and why: gil.cpp.
target_link_options(_core PRIVATE -Wl,--wrap=__gxx_personality_v0)
# What nearly every source here includes is parsed once.
target_precompile_headers(
  _core PRIVATE python_api.hpp <algorithm> <array> <chrono> <functional> <memory> <optional> <span>
                <string> <string_view> <utility> <vector>)
# pybind11 puts 100 KB of code of its own into every source that includes it: those are compiled a few at a time.
unity_group(_core queue completion.cpp queue_messages.cpp queue_engine.cpp queue_enqueue.cpp)
unity_group(_core pool http_parser.cpp websocket_handshake.cpp loop_io.cpp http_settings.cpp http_peer_type.cpp
            http_retry.cpp context_codec.cpp)
unity_group(_core node identity.cpp link_handshake.cpp relay.cpp onion.cpp node.cpp)
unity_group(_core registry_and_routing module.cpp pickling.cpp runtime.cpp entry_batch.cpp entry_table_type.cpp
            multi_hop.cpp route_learning.cpp)
target_compile_definitions(
  _core PRIVATE PEERCORE_VERSION="${PROJECT_VERSION}" PEERCORE_BUILD_TYPE="${CMAKE_BUILD_TYPE}"
                PEERCORE_SANITIZERS="${PEERCORE_SANITIZE}")
# Here and not in a header: whichever include reaches Python.h first, pybind11's too, has to find it defined.
target_compile_definitions(_core PRIVATE PY_SSIZE_T_CLEAN)
install(TARGETS _core LIBRARY DESTINATION peercore)
if(PEERCORE_PORTABLE)
  target_link_options(_core PRIVATE -Wl,--exclude-libs,ALL)
  # SQLite must not be in the process twice (decision 6). Under its own name the copy beside the module serves only
  # where Python has not loaded one.
  set_target_properties(_core PROPERTIES INSTALL_RPATH "$ORIGIN/lib")
  file(REAL_PATH "${SQLite3_LIBRARY}" sqlite_file)
  install(FILES "${sqlite_file}" DESTINATION peercore/lib RENAME libsqlite3.so.0)
  foreach(package libssl-dev libsodium-dev zlib1g-dev libzstd-dev libwslay-dev libsqlite3-dev libasio-dev)
    install(FILES "/usr/share/doc/${package}/copyright" DESTINATION peercore/lib/licences RENAME "${package}.txt")
  endforeach()
  install(FILES "${pybind11_DIR}/../../../../pybind11-${pybind11_VERSION}.dist-info/licenses/LICENSE"
          DESTINATION peercore/lib/licences RENAME pybind11.txt)
endif()
