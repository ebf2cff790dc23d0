set(PYBIND11_FINDPYTHON ON)
set(Python_FIND_UNVERSIONED_NAMES FIRST)  # the `python3` of the PATH, not the newest one
require_package(Python DEBIAN python3-dev 3.10 COMPONENTS Interpreter Development.Module)

include(RequirePybind11)
require_pybind11()

file(GLOB_RECURSE sources RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" CONFIGURE_DEPENDS *.cpp)
pybind11_add_module(_core ${sources})
target_include_directories(_core PRIVATE .)
target_link_libraries(_core PRIVATE peercore_ratelimit peercore_storage peercore_crypto peercore_registry
                      peercore_pool peercore_routing peercore_wire peercore_net peercore_node peercore_onion
                      peercore_flags)
target_link_libraries(_core PRIVATE peercore_dht peercore_members peercore_spaces)
# Which function, and why: gil.cpp.
if(Python_VERSION VERSION_LESS 3.14)
  target_link_options(_core PRIVATE -Wl,--wrap=__gxx_personality_v0)
endif()
# What nearly every source here includes is parsed once.
target_precompile_headers(
  _core PRIVATE <Python.h> <algorithm> <array> <chrono> <functional> <memory> <optional> <span>
                <string> <string_view> <utility> <vector>)
# pybind11 puts 100 KB of code of its own into every source that uses it: those of a folder are compiled as one.
foreach(component base crypto node onion pool queue ratelimit registry routing wire)
  set(group "")
  foreach(source IN LISTS sources)
    if(source MATCHES "^${component}/")
      file(STRINGS "${source}" uses_pybind11 REGEX "py::" LIMIT_COUNT 1)
      if(uses_pybind11)
        list(APPEND group "${source}")
      endif()
    endif()
  endforeach()
  if(group)
    unity_group(_core ${component} ${group})
  endif()
endforeach()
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
    install(FILES "${CMAKE_SYSROOT}/usr/share/doc/${package}/copyright"
            DESTINATION peercore/lib/licences RENAME "${package}.txt")
  endforeach()
  install(FILES "${pybind11_DIR}/../../../../pybind11-${pybind11_VERSION}.dist-info/licenses/LICENSE"
          DESTINATION peercore/lib/licences RENAME pybind11.txt)
endif()
