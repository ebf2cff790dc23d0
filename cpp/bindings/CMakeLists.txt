set(PYBIND11_FINDPYTHON ON)
include(RequirePybind11)
require_pybind11()

# The sources that use pybind11 are the module's own. Those that use only CPython's API compile quickly, and share many
# private names, so they are a library with a lighter precompiled header and without groups.
file(GLOB_RECURSE sources RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" CONFIGURE_DEPENDS *.cpp)
foreach(source IN LISTS sources)
  file(STRINGS "${source}" uses_pybind11 REGEX "py::|pybind11::" LIMIT_COUNT 1)
  if(uses_pybind11)
    list(APPEND pybind11_sources "${source}")
  else()
    list(APPEND c_api_sources "${source}")
  endif()
endforeach()

add_library(c_api_bindings OBJECT ${c_api_sources})
target_include_directories(c_api_bindings PUBLIC .)
target_link_libraries(
  c_api_bindings PUBLIC peercore_ratelimit peercore_storage peercore_crypto peercore_registry peercore_pool
                        peercore_routing peercore_wire peercore_net peercore_node peercore_onion peercore_dht
                        peercore_members peercore_spaces peercore_outbox peercore_flags OpenSSL::SSL pybind11::module)
target_precompile_headers(
  c_api_bindings PUBLIC <Python.h> <algorithm> <array> <chrono> <deque> <functional> <map> <memory> <mutex> <optional>
                        <span> <string> <string_view> <unordered_map> <utility> <variant> <vector>
                        <peercore/base/prebuilt_format.hpp>)

pybind11_add_module(_core ${pybind11_sources})
target_link_libraries(_core PRIVATE c_api_bindings)
target_precompile_headers(_core PRIVATE <pybind11/pybind11.h> <pybind11/stl.h>)
if(CMAKE_INTERPROCEDURAL_OPTIMIZATION)
  target_compile_options(_core PRIVATE -O2)  # at -O3, the link would spend most of its time on copies of pybind11
elseif(CMAKE_BUILD_TYPE STREQUAL "Development")
  target_compile_options(_core PRIVATE -O0)  # these units take the longest to compile, and hold no hot loop
endif()
# pybind11 puts 100 KB of code of its own into every unit, so several folders are compiled as one.
set_target_properties(_core PROPERTIES UNITY_BUILD ${PEERCORE_UNITY} UNITY_BUILD_MODE GROUP)
set_source_files_properties(${pybind11_sources} PROPERTIES UNITY_GROUP others)
foreach(folders "pool|wire|crypto" "queue|ratelimit" "registry|routing" "node|onion" outbox)
  set(group ${pybind11_sources})
  list(FILTER group INCLUDE REGEX "^(${folders})/")
  string(REPLACE "|" "_" name "${folders}")
  set_source_files_properties(${group} PROPERTIES UNITY_GROUP ${name})
endforeach()
if(APPLE)
  # asio exports its symbols, which the loader would merge with those of another extension's version of it.
  target_link_options(
    _core PRIVATE LINKER:-exported_symbol,_PyInit__core LINKER:-exported_symbol,_peercore_set_sodium_random)
elseif(NOT PEERCORE_SANITIZE)
  # The compiler is often newer than the system's libstdc++, or than the one that Python or another extension has
  # loaded. So the module has a private copy. Fedora packages the archive separately, and its compiler needs none.
  include(CheckLinkerFlag)
  check_linker_flag(CXX -static-libstdc++ PEERCORE_HAS_STATIC_LIBSTDCXX)
  if(PEERCORE_HAS_STATIC_LIBSTDCXX OR PEERCORE_PORTABLE)
    target_link_options(_core PRIVATE -static-libstdc++ LINKER:--exclude-libs,libstdc++.a,--gc-sections)
  endif()
endif()
target_compile_definitions(
  _core PRIVATE PEERCORE_VERSION="${PROJECT_VERSION}" PEERCORE_BUILD_TYPE="${CMAKE_BUILD_TYPE}"
                PEERCORE_SANITIZERS="${PEERCORE_SANITIZE}")
install(TARGETS _core LIBRARY DESTINATION peercore)
include(Licences)
install_licence(pybind11 "${pybind11_INCLUDE_DIR}/.."
                "${pybind11_DIR}/../../../../pybind11-${pybind11_VERSION}.dist-info/licenses/LICENSE")
if(PEERCORE_PORTABLE)
  target_link_options(_core PRIVATE -Wl,--exclude-libs,ALL)
  # SQLite must not be in the process twice (decision 6). Under its own name the copy beside the module serves only
  # where Python has not loaded one.
  set_target_properties(_core PROPERTIES INSTALL_RPATH "$ORIGIN/lib")
  file(REAL_PATH "${SQLite3_LIBRARY}" sqlite_file)
  install(FILES "${sqlite_file}" DESTINATION peercore/lib RENAME libsqlite3.so.0)
  if(PEERCORE_LICENCES)
    install(DIRECTORY "${PEERCORE_LICENCES}/" DESTINATION peercore/lib/licences)
  else()
    foreach(package libssl-dev libsodium-dev zlib1g-dev libdeflate-dev libzstd-dev libsqlite3-dev libasio-dev)
      install(FILES "${CMAKE_SYSROOT}/usr/share/doc/${package}/copyright"
              DESTINATION peercore/lib/licences RENAME "${package}.txt")
    endforeach()
  endif()
else()
  foreach(name sodium deflate)
    if(${name}_LIBRARY MATCHES "\\.a$")
      install_licence(lib${name} "${${name}_INCLUDE_DIR}/..")
    endif()
  endforeach()
  # The loader does not search a prefix such as /opt/zstd by itself. CMake leaves the system's directories out.
  set_target_properties(_core PROPERTIES INSTALL_RPATH_USE_LINK_PATH ON)
endif()
