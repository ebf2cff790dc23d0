cmake_minimum_required(VERSION 4.4)

# pyproject.toml holds the one version number; everything else reads it from there.
file(STRINGS "${CMAKE_CURRENT_SOURCE_DIR}/pyproject.toml" version_line REGEX "^version *= *\"")
string(REGEX REPLACE "^version *= *\"([0-9.]+)[^\"]*\".*" "\\1" PEERCORE_VERSION "${version_line}")
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS pyproject.toml)
project(peercore VERSION ${PEERCORE_VERSION} LANGUAGES NONE)

if(CMAKE_SYSTEM_NAME MATCHES "^(Windows|CYGWIN|MSYS)")
  message(FATAL_ERROR "peercore does not run on Windows. Use a Linux container, or add an environment marker so that "
                      "pip and uv skip peercore on Windows. The install guide shows how:\n"
                      "  ${PROJECT_SOURCE_DIR}/docs/services/install.md#in-a-team-with-macs-or-windows")
elseif(NOT CMAKE_SYSTEM_NAME MATCHES "^(Linux|Darwin)$")
  message(FATAL_ERROR "peercore builds only on Linux and macOS, not on ${CMAKE_SYSTEM_NAME}.")
endif()

list(APPEND CMAKE_MODULE_PATH "${CMAKE_CURRENT_SOURCE_DIR}/cpp/cmake")
include(RequirePackage)
include(Compiler)
include(Options)
include(Homebrew)
include(Dependencies)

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
