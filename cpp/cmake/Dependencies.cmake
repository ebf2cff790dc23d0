# Everything that the build needs from the system, with the oldest supported versions: those of Ubuntu 22.04 and RHEL 9.

# An ordinary build shares these libraries with Python and the system. A portable build has its own copies, whose
# symbols `bindings` hides.
if(PEERCORE_PORTABLE)
  set(OPENSSL_USE_STATIC_LIBS ON)
  set(ZLIB_USE_STATIC_LIBS ON)
  set(zstd_USE_STATIC_LIBS ON)
endif()
require_package(OpenSSL MINIMUM 3.0 APT libssl-dev DNF openssl-devel BREW openssl@3 COMPONENTS Crypto SSL)
require_package(ZLIB APT zlib1g-dev DNF zlib-devel)  # macOS has it
require_package(zstd MINIMUM 1.4.8 APT libzstd-dev DNF libzstd-devel BREW zstd MODULE)

# Always the shared library, which Python's sqlite3 module usually uses too (decision 6). The import checks the version
# again, in bindings/base/runtime.cpp.
require_package(SQLite3 MINIMUM 3.34 APT libsqlite3-dev DNF sqlite-devel BREW sqlite)
# Homebrew's Python uses Homebrew's SQLite. Apple's, which the SDK has as a .tbd file, is a fork. The queue relies on
# SQLite's own locking code, and on hooks that Apple does not support.
if(SQLite3_LIBRARY MATCHES "\\.tbd$")
  note_unmet("only Apple's SQLite3 was found, which is not supported" BREW sqlite)
  unset(SQLite3_LIBRARY CACHE)  # so that the next attempt searches again
  unset(SQLite3_INCLUDE_DIR CACHE)
endif()

require_package(sodium MINIMUM 1.0.18 APT libsodium-dev DNF libsodium-devel BREW libsodium MODULE)
require_package(deflate APT libdeflate-dev DNF libdeflate-devel BREW libdeflate MODULE)
require_package(asio APT libasio-dev DNF asio-devel BREW asio MODULE)

if(PEERCORE_PYTHON)
  set(Python_FIND_UNVERSIONED_NAMES FIRST)  # the `python3` of the PATH, not the newest one
  require_package(Python MINIMUM 3.15 APT python3.15-dev DNF python3.15-devel BREW python@3.15
                  COMPONENTS Interpreter Development.Module)
endif()
if(PEERCORE_TESTS)
  require_package(GTest APT "libgtest-dev libgmock-dev" DNF "gtest-devel gmock-devel" BREW googletest)
endif()
if(PEERCORE_BENCHMARKS)
  require_package(benchmark APT libbenchmark-dev DNF google-benchmark-devel BREW google-benchmark)
endif()

fail_if_unmet()
find_package(Threads REQUIRED)
