# Clusters in virtual time: registries and gossip on a network that loses, doubles, delays and cuts. With PEERCORE_SOAK
# in the environment a thousand seeds run, otherwise fifty.
add_executable(registry_sim cluster.cpp wire_text.cpp convergence_test.cpp reconciliation_test.cpp)
target_include_directories(registry_sim PRIVATE "${PROJECT_SOURCE_DIR}/tests" "${PROJECT_SOURCE_DIR}/tests/cpp")
target_link_libraries(registry_sim PRIVATE peercore_registry peercore_flags GTest::gmock GTest::gtest_main)
gtest_discover_tests(registry_sim TEST_PREFIX "sim." NO_PRETTY_VALUES DISCOVERY_TIMEOUT 60)

# Networks of nodes that forward for each other; 208 seeds, with PEERCORE_SOAK two thousand.
add_executable(forwarding_sim hop_network.cpp forwarding_sim_test.cpp learning_sim_test.cpp)
target_include_directories(forwarding_sim PRIVATE "${PROJECT_SOURCE_DIR}/tests")
target_link_libraries(forwarding_sim PRIVATE peercore_routing peercore_flags GTest::gtest_main)
gtest_discover_tests(forwarding_sim TEST_PREFIX "sim." NO_PRETTY_VALUES DISCOVERY_TIMEOUT 60)

# Links between two nodes that lose their connections; 1,000 histories, with PEERCORE_SOAK forty times as many.
add_executable(link_sim link_history.cpp link_sim_test.cpp link_hostile_test.cpp)
target_include_directories(link_sim PRIVATE "${PROJECT_SOURCE_DIR}/tests" "${PROJECT_SOURCE_DIR}/tests/cpp")
target_link_libraries(link_sim PRIVATE peercore_link peercore_flags GTest::gtest_main)
gtest_discover_tests(link_sim TEST_PREFIX "sim." NO_PRETTY_VALUES DISCOVERY_TIMEOUT 60)

# Real nodes on an in-memory network; 8 seeds a test, with PEERCORE_SOAK 500.
add_executable(node_sim node_network.cpp node_cluster_test.cpp node_peers_test.cpp node_addresses_test.cpp
                        node_shared_key_test.cpp)
set_target_properties(node_sim PROPERTIES UNITY_BUILD ${PEERCORE_UNITY} UNITY_BUILD_BATCH_SIZE 3)
target_include_directories(node_sim PRIVATE "${PROJECT_SOURCE_DIR}/tests" "${PROJECT_SOURCE_DIR}/tests/cpp")
target_link_libraries(node_sim PRIVATE peercore_node peercore_flags peercore_test_flags GTest::gmock GTest::gtest_main)
gtest_discover_tests(node_sim TEST_PREFIX "sim." NO_PRETTY_VALUES DISCOVERY_TIMEOUT 60)

# Real links through a router with a queue.
add_executable(bandwidth_sim bandwidth_sim_test.cpp)
target_include_directories(bandwidth_sim PRIVATE "${PROJECT_SOURCE_DIR}/tests/cpp")
target_link_libraries(bandwidth_sim PRIVATE peercore_link peercore_flags peercore_test_flags GTest::gtest_main)
gtest_discover_tests(bandwidth_sim TEST_PREFIX "sim." NO_PRETTY_VALUES DISCOVERY_TIMEOUT 60)

# The membership's deciders; 2 rings and 200 members, with PEERCORE_SOAK 30 and 2,000.
add_executable(members_sim members_sim_test.cpp)
target_include_directories(members_sim PRIVATE "${PROJECT_SOURCE_DIR}/tests" "${PROJECT_SOURCE_DIR}/tests/cpp")
target_link_libraries(members_sim PRIVATE peercore_members peercore_flags GTest::gtest_main)
gtest_discover_tests(members_sim TEST_PREFIX "sim." NO_PRETTY_VALUES DISCOVERY_TIMEOUT 60)

foreach(unoptimized node_sim bandwidth_sim)
  share_headers(base_tests ${unoptimized})
endforeach()
foreach(optimized forwarding_sim registry_sim link_sim members_sim)
  share_headers(forwarding_sim ${optimized} <gtest/gtest.h>)
endforeach()
