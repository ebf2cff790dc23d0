cmake_minimum_required(VERSION 3.25)

# pyproject.toml holds the one version number; everything else reads it from there.
file(STRINGS "${CMAKE_CURRENT_SOURCE_DIR}/pyproject.toml" version_line REGEX "^version *= *\"")
string(REGEX REPLACE "^version *= *\"([0-9.]+)[^\"]*\".*" "\\1" PEERCORE_VERSION "${version_line}")
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS pyproject.toml)
project(peercore VERSION ${PEERCORE_VERSION} LANGUAGES NONE)

if(NOT CMAKE_SYSTEM_NAME STREQUAL "Linux")
  message(FATAL_ERROR "peercore needs Linux (epoll, eventfd, timerfd), not ${CMAKE_SYSTEM_NAME}: "
                      "on macOS or Windows, build it in a Linux container.")
endif()

list(APPEND CMAKE_MODULE_PATH "${CMAKE_CURRENT_SOURCE_DIR}/cpp/cmake")
include(RequirePackage)
include(Compiler)
include(Options)
include(Dependencies)
include(Unity)

include(MemoryLimit)
available_memory(memory /)
limit_jobs_by_memory("${memory}")

add_subdirectory(cpp)
if(PEERCORE_TESTS OR PEERCORE_FUZZ)
  enable_testing()
  add_subdirectory(tests)
endif()
if(PEERCORE_BENCHMARKS)
  add_subdirectory(benchmarks)
endif()
