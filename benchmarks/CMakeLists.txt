# One program per benchmarks/cpp/<name>_bench.cpp, put straight into the build folder, where `python -m peercore bench`
# and a reader find it.
file(GLOB sources CONFIGURE_DEPENDS cpp/*_bench.cpp)
foreach(source IN LISTS sources)
  cmake_path(GET source STEM name)
  add_executable(${name} ${source} cpp/without_assertions.cpp)
  target_link_libraries(
    ${name}
    PRIVATE
      peercore_ratelimit
      peercore_storage
      peercore_registry
      peercore_wire
      peercore_link
      peercore_onion
      peercore_flags
      benchmark::benchmark_main)
  set_target_properties(${name} PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${CMAKE_BINARY_DIR}")
endforeach()

# The server that benchmarks of the connection pool ask: quicker than what they measure.
add_executable(epoll_server cpp/epoll_server.cpp)
target_link_libraries(epoll_server PRIVATE OpenSSL::Crypto peercore_flags)
set_target_properties(epoll_server PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${CMAKE_BINARY_DIR}")

# Ten thousand DHT nodes, on the unit tests' virtual network.
add_executable(dht_simulation cpp/dht_simulation.cpp cpp/without_assertions.cpp)
target_include_directories(dht_simulation PRIVATE "${PROJECT_SOURCE_DIR}/tests/cpp")
target_link_libraries(dht_simulation PRIVATE peercore_dht peercore_flags)
set_target_properties(dht_simulation PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${CMAKE_BINARY_DIR}")
