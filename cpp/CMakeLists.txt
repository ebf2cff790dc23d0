if(PEERCORE_POSIX)
  set(other_platform linux)
else()
  set(other_platform posix)
endif()

# One folder, one library, one namespace: the target_link_libraries lines are the dependency graph.
function(add_component name)
  file(GLOB_RECURSE sources RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" CONFIGURE_DEPENDS src/${name}/*.cpp)
  list(FILTER sources EXCLUDE REGEX "/platform/${other_platform}/")
  add_library(peercore_${name} STATIC ${sources})
  target_include_directories(peercore_${name} PRIVATE src)
  # All sources are compiled as one, so private names must differ within a component.
  set_target_properties(peercore_${name} PROPERTIES UNITY_BUILD ${PEERCORE_UNITY} UNITY_BUILD_BATCH_SIZE 0)
endfunction()

add_component(base)
target_include_directories(peercore_base PUBLIC include)
target_link_libraries(peercore_base PUBLIC Threads::Threads PRIVATE peercore_flags)
if(PEERCORE_POSIX)
  target_include_directories(peercore_base SYSTEM PRIVATE ${ASIO_INCLUDE_DIR})
endif()
if(APPLE)
  target_compile_definitions(peercore_base PUBLIC __APPLE_USE_RFC_3542)  # for IPV6_PKTINFO
endif()

add_component(crypto)
target_link_libraries(peercore_crypto PUBLIC peercore_base OpenSSL::Crypto PRIVATE sodium peercore_flags)

add_component(crdt)
target_link_libraries(peercore_crdt PUBLIC peercore_base PRIVATE peercore_crypto peercore_flags)

add_component(registry)
target_link_libraries(peercore_registry PUBLIC peercore_crdt peercore_crypto PRIVATE peercore_flags)

add_component(ratelimit)
target_link_libraries(peercore_ratelimit PUBLIC peercore_base PRIVATE peercore_flags)

add_component(queue)
target_link_libraries(peercore_queue PUBLIC peercore_base peercore_wire PRIVATE peercore_flags)

add_component(outbox)
target_link_libraries(peercore_outbox PUBLIC peercore_base PRIVATE peercore_flags)

add_component(pool)
target_link_libraries(peercore_pool PUBLIC peercore_base PRIVATE peercore_flags)

add_component(routing)
target_link_libraries(peercore_routing PUBLIC peercore_base peercore_crypto
                      PRIVATE peercore_queue peercore_wire peercore_flags)

add_component(storage)
target_link_libraries(peercore_storage PUBLIC peercore_queue Threads::Threads PRIVATE SQLite3::SQLite3 peercore_flags)

# Sans-I/O codecs of what goes over a connection.
add_component(wire)
target_link_libraries(peercore_wire PUBLIC peercore_base
                      PRIVATE peercore_crypto ZLIB::ZLIB deflate zstd peercore_flags)

add_component(bandwidth)
target_link_libraries(peercore_bandwidth PUBLIC peercore_base PRIVATE peercore_flags)

add_component(link)
target_link_libraries(peercore_link PUBLIC peercore_bandwidth peercore_crypto PRIVATE zstd peercore_flags)

add_component(members)
target_link_libraries(peercore_members PUBLIC peercore_base PRIVATE peercore_link peercore_flags)

add_component(spaces)
target_link_libraries(peercore_spaces PUBLIC peercore_crdt peercore_crypto PRIVATE peercore_link peercore_flags)

add_component(onion)
target_link_libraries(peercore_onion PUBLIC peercore_base peercore_crypto PRIVATE peercore_flags)

# The I/O runtime: performers only. asio and OpenSSL stay inside its sources.
add_component(net)
target_include_directories(peercore_net SYSTEM PRIVATE ${ASIO_INCLUDE_DIR})
target_compile_definitions(peercore_net PRIVATE ASIO_STANDALONE ASIO_NO_DEPRECATED)
target_link_libraries(peercore_net PUBLIC peercore_base peercore_pool peercore_wire Threads::Threads
                      PRIVATE OpenSSL::SSL peercore_flags)

# Links to other nodes on a loop: the only component that puts net and link together.
add_component(node)
target_link_libraries(peercore_node PUBLIC peercore_net peercore_link PRIVATE peercore_flags)

add_component(dht)
target_link_libraries(peercore_dht PUBLIC peercore_crypto peercore_net PRIVATE peercore_flags)

# What nearly every source includes is parsed once.
target_precompile_headers(
  peercore_base PRIVATE <algorithm> <array> <chrono> <cstdint> <functional> <memory> <optional> <span> <string>
                        <string_view> <unordered_map> <utility> <vector> <peercore/base/prebuilt_format.hpp>)
if(NOT CMAKE_DISABLE_PRECOMPILE_HEADERS)  # CMake would warn for each source
  foreach(component crypto crdt registry ratelimit queue outbox pool routing storage wire bandwidth link members spaces
                    onion net node dht)
    target_precompile_headers(peercore_${component} REUSE_FROM peercore_base)
  endforeach()
endif()

if(PEERCORE_PYTHON)
  add_subdirectory(bindings)
endif()
