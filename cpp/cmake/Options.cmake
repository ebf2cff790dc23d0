# How a build is shaped. A wheel build (scikit-build-core sets SKBUILD) makes the extension alone; a plain build makes
# the C++ tests as well, so that `cmake -S . -B build && cmake --build build && ctest --test-dir build` needs no option.
if(DEFINED SKBUILD)
  set(plain_build OFF)
else()
  set(plain_build ON)
endif()

option(PEERCORE_PYTHON "Build the extension module peercore._core" ON)
option(PEERCORE_TESTS "Build the C++ unit tests" ${plain_build})
if(CMAKE_SYSTEM_NAME STREQUAL "Linux")
  option(PEERCORE_POSIX "Build without Linux-only calls, as on macOS" OFF)
else()
  set(PEERCORE_POSIX ON)
endif()
option(PEERCORE_PORTABLE "Carry the libraries along, for a wheel that other machines install" OFF)
if(PEERCORE_PORTABLE AND APPLE)
  message(FATAL_ERROR "PEERCORE_PORTABLE is only for Linux: there is no macOS wheel.")
endif()
set(PEERCORE_LICENCES "" CACHE PATH "Directory with the licence texts of those libraries, if they are not Debian's")
option(PEERCORE_BENCHMARKS "Build the C++ benchmarks" OFF)
option(PEERCORE_FUZZ "Build the fuzzers (clang only)" OFF)
option(PEERCORE_WERROR "Treat warnings in this project's code as errors" ${plain_build})
set(PEERCORE_SANITIZE "" CACHE STRING "Sanitizers: empty, 'address' (ASAN + UBSAN) or 'thread' (TSAN)")
set_property(CACHE PEERCORE_SANITIZE PROPERTY STRINGS "" address thread)
option(PEERCORE_UNITY "Compile sources that share heavy headers a few at a time" ON)
option(PEERCORE_COVERAGE "Note which lines run, for gcov" OFF)

if(NOT CMAKE_BUILD_TYPE AND NOT CMAKE_CONFIGURATION_TYPES)
  set(CMAKE_BUILD_TYPE Release CACHE STRING "Release, Development, Debug or RelWithDebInfo" FORCE)
endif()
# The build type of the edit loop and the C++ tests: quick to compile and link, and fast enough for the simulations.
set(CMAKE_CXX_FLAGS_DEVELOPMENT -O1)
if(CMAKE_BUILD_TYPE STREQUAL "Development")
  set(CMAKE_INTERPROCEDURAL_OPTIMIZATION OFF)  # if this is unset, pybind11 enables link-time optimization
endif()

set(CMAKE_CXX_STANDARD 23)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
set(CMAKE_CXX_SCAN_FOR_MODULES OFF)  # there are none, and the scan defeats the compiler cache
set(CMAKE_POSITION_INDEPENDENT_CODE ON)
set(CMAKE_CXX_VISIBILITY_PRESET hidden)
set(CMAKE_VISIBILITY_INLINES_HIDDEN ON)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
set(CMAKE_UNITY_BUILD_RELOCATABLE ON)  # so that the compiler cache also serves a clone in another folder

find_program(CCACHE ccache)
if(CCACHE AND NOT CMAKE_CXX_COMPILER_LAUNCHER)
  set(CMAKE_CXX_COMPILER_LAUNCHER "${CCACHE}")
endif()

# Linked by every target of this project, never by what it depends on.
add_library(peercore_flags INTERFACE)
target_compile_options(peercore_flags INTERFACE -Wall -Wextra -Wconversion -Wshadow -Wnon-virtual-dtor)
if(NOT APPLE)
  # The extension calls CPython's functions all the time: by their addresses, not through a table of jumps to them.
  target_compile_options(peercore_flags INTERFACE -fno-plt)
endif()
if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU" AND CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64")
  # GCC would copy and clear short blocks with `rep`, which takes longer to start than memcpy takes in all.
  target_compile_options(peercore_flags INTERFACE -mstringop-strategy=libcall)
endif()
if(NOT CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64")
  # ARM compilers fuse `a * b + c` into one instruction, which rounds once where Python rounds twice. A token bucket
  # would then refill by another amount than v1.2's. The x86-64 baseline has no such instruction.
  target_compile_options(peercore_flags INTERFACE -ffp-contract=off)
endif()
if(CMAKE_CXX_COMPILER_ID MATCHES "Clang")
  target_compile_options(peercore_flags INTERFACE -Wthread-safety)
endif()
if(PEERCORE_WERROR)
  target_compile_options(peercore_flags INTERFACE -Werror)
endif()

if(PEERCORE_FUZZ AND NOT (CMAKE_CXX_COMPILER_ID MATCHES "Clang" AND PEERCORE_SANITIZE STREQUAL "address"))
  message(FATAL_ERROR "PEERCORE_FUZZ needs clang and its sanitizers: "
                      "-DCMAKE_CXX_COMPILER=clang++ -DPEERCORE_SANITIZE=address")
endif()
if(PEERCORE_SANITIZE STREQUAL "address")
  set(sanitizers -fsanitize=address,undefined -fno-sanitize-recover=all -fno-omit-frame-pointer)
  # ASAN sees neither an empty optional nor an index beyond a view, as long as the memory there is valid.
  target_compile_definitions(peercore_flags INTERFACE _GLIBCXX_ASSERTIONS)
  if(CMAKE_CXX_COMPILER_ID MATCHES "Clang")
    # The fuzzers' counters in every instrumented build: all of them then share what the compiler cache has.
    list(APPEND sanitizers -fsanitize=fuzzer-no-link)
  endif()
elseif(PEERCORE_SANITIZE STREQUAL "thread")
  set(sanitizers -fsanitize=thread -fno-omit-frame-pointer)
elseif(NOT PEERCORE_SANITIZE STREQUAL "")
  message(FATAL_ERROR "PEERCORE_SANITIZE is '${PEERCORE_SANITIZE}': expected 'address', 'thread' or nothing")
endif()
if(PEERCORE_COVERAGE)
  target_compile_options(peercore_flags INTERFACE --coverage -fprofile-update=atomic -O0)
  target_link_options(peercore_flags INTERFACE --coverage)
endif()
if(sanitizers)
  # Precompiled headers hide a forgotten include, and with those of clang a fresh clone misses the compiler cache.
  set(CMAKE_DISABLE_PRECOMPILE_HEADERS ON)
  target_compile_options(peercore_flags INTERFACE ${sanitizers} -g1 -O1)  # lines, for stack traces
  target_link_options(peercore_flags INTERFACE ${sanitizers})
  # The Python process is not instrumented, so the extension needs the runtime as a shared library that is preloaded.
  if(CMAKE_CXX_COMPILER_ID MATCHES "Clang" AND PEERCORE_SANITIZE STREQUAL "address")
    target_link_options(peercore_flags INTERFACE $<$<STREQUAL:$<TARGET_PROPERTY:TYPE>,MODULE_LIBRARY>:-shared-libasan>)
  endif()
endif()

# The hot path runs from the binding through three libraries; inlining across them is worth a quarter of its time. Unit
# tests alone do without: their code would be generated anew at every link, which no compiler cache can spare.
# Guided by a profile of the benchmark some calls were up to a tenth quicker, others not; that takes two builds.
if((PEERCORE_PYTHON OR PEERCORE_BENCHMARKS) AND CMAKE_CXX_COMPILER_LOADED AND NOT sanitizers
   AND NOT PEERCORE_COVERAGE AND CMAKE_BUILD_TYPE MATCHES "^(Release|RelWithDebInfo)$")
  include(CheckIPOSupported)
  check_ipo_supported(RESULT ipo_supported OUTPUT ipo_output LANGUAGES CXX)
  set(CMAKE_INTERPROCEDURAL_OPTIMIZATION ${ipo_supported})
endif()
