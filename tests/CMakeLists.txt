# One test program per component: every .cpp under tests/cpp/<component>, linked to peercore_<component>. A new test
# file needs no entry here. Fuzzers and simulations live beside them; fuzzers run their regressions as tests.

# share_headers(<first> <target> <header>…): these and the common headers are precompiled for the first target, and the
# others reuse them. That needs the same flags in all.
function(share_headers first target)
  if(target STREQUAL first)
    target_precompile_headers(${target} PRIVATE <algorithm> <chrono> <functional> <map> <memory> <optional> <random>
                              <string> <thread> <utility> <vector> ${ARGN} <peercore/base/prebuilt_format.hpp>)
  elseif(NOT CMAKE_DISABLE_PRECOMPILE_HEADERS)
    target_precompile_headers(${target} REUSE_FROM ${first})
  endif()
endfunction()

if(PEERCORE_TESTS)
  include(GoogleTest)

  # Most of a build is these programs. Their own code is not optimised (the libraries under test are), and what
  # nearly all of them include is parsed once, for the first of them. A few sources at a time are compiled as one, which
  # halves the time: a name must not mean two things in the tests of a component.
  add_library(peercore_test_flags INTERFACE)
  target_compile_options(peercore_test_flags INTERFACE -O0)
  target_compile_definitions(peercore_test_flags INTERFACE _GLIBCXX_NO_INLINE_PRINT)  # no test calls std::print
  if(PEERCORE_SANITIZE AND CMAKE_CXX_COMPILER_ID MATCHES "Clang")
    target_compile_options(peercore_test_flags INTERFACE -fno-sanitize=fuzzer-no-link)  # no fuzzer links this code
  endif()

  file(GLOB components RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}/cpp" CONFIGURE_DEPENDS cpp/*)
  if(NOT components)
    message(FATAL_ERROR "No unit tests under tests/cpp: ctest would find nothing and call that a success")
  endif()
  list(PREPEND components base)  # the others reuse its headers
  list(REMOVE_DUPLICATES components)
  foreach(component IN LISTS components)
    file(GLOB_RECURSE sources RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" CONFIGURE_DEPENDS cpp/${component}/*.cpp)
    if(PEERCORE_POSIX)  # it has no links over shared memory, without which these fixtures cannot even be constructed
      list(FILTER sources EXCLUDE REGEX "/(doorbell|local_stream|shared_channel)_test")
    endif()
    add_executable(${component}_tests ${sources})
    set_target_properties(${component}_tests PROPERTIES UNITY_BUILD ${PEERCORE_UNITY} UNITY_BUILD_BATCH_SIZE 12)
    target_include_directories(${component}_tests PRIVATE cpp)
    target_link_libraries(
      ${component}_tests PRIVATE peercore_${component} peercore_flags peercore_test_flags GTest::gmock
                                 GTest::gtest_main)
    share_headers(base_tests ${component}_tests <gmock/gmock.h> <gtest/gtest.h>)
    gtest_discover_tests(${component}_tests TEST_PREFIX "${component}." NO_PRETTY_VALUES DISCOVERY_TIMEOUT 60)
  endforeach()

  # The tests look at files with SQLite itself, and put a file system of their own below it.
  target_link_libraries(storage_tests PRIVATE SQLite3::SQLite3)

  # What is decoded has to be encoded first.
  target_link_libraries(wire_tests PRIVATE ZLIB::ZLIB zstd)

  # Published vectors, and those of the wire format. One small source knows where they are: the others are the same in
  # every clone.
  file(CONFIGURE OUTPUT data_folder.cpp
       CONTENT "const char* test_data_folder() { return \"@CMAKE_CURRENT_SOURCE_DIR@/data\"; }\n" @ONLY)
  add_library(data_folder OBJECT "${CMAKE_CURRENT_BINARY_DIR}/data_folder.cpp")
  foreach(component crypto link onion)
    target_link_libraries(${component}_tests PRIVATE data_folder)
  endforeach()

  # The tests make their own certificates, and look into the judgement on them.
  target_link_libraries(net_tests PRIVATE OpenSSL::SSL)
  target_include_directories(net_tests PRIVATE ../cpp/src)

  add_subdirectory(sim)
endif()

add_subdirectory(fuzz)
