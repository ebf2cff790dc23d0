# libsodium has no CMake files of its own. Makes the target `sodium`.
#
# Slim container images lack the shared library, so on Linux the static one is preferred. `-Dsodium_LIBRARY=` overrides
# that.
#
# Another libsodium in the process, such as PyNaCl's, must not mix with this one. macOS ensures that by itself, because
# it binds each symbol to the library that had it at link time.
if(APPLE)
  set(sodium_names libsodium.dylib)
else()
  set(sodium_names libsodium.a sodium)
  set(sodium_hide_symbols -Wl,--exclude-libs,libsodium.a)
endif()

# An archive that was compiled without -fPIC cannot be part of an extension module.
function(check_sodium_library result library)
  if(library MATCHES "\\.a$")
    try_compile(links SOURCE_FROM_CONTENT empty.cpp "\n" NO_CACHE
                LINK_OPTIONS -shared -Wl,-z,text ${sodium_hide_symbols}
                LINK_LIBRARIES -Wl,--whole-archive "${library}" -Wl,--no-whole-archive)
    set(${result} ${links} PARENT_SCOPE)
  endif()
endfunction()

find_path(sodium_INCLUDE_DIR sodium.h)
find_library(sodium_LIBRARY NAMES ${sodium_names} NAMES_PER_DIR VALIDATOR check_sodium_library)
mark_as_advanced(sodium_INCLUDE_DIR sodium_LIBRARY)

if(EXISTS "${sodium_INCLUDE_DIR}/sodium/version.h")
  file(STRINGS "${sodium_INCLUDE_DIR}/sodium/version.h" sodium_VERSION REGEX "^#define SODIUM_VERSION_STRING ")
  string(REGEX MATCH "[0-9.]+" sodium_VERSION "${sodium_VERSION}")
endif()

include(FindPackageHandleStandardArgs)
find_package_handle_standard_args(sodium REQUIRED_VARS sodium_LIBRARY sodium_INCLUDE_DIR)
if(sodium_FOUND AND NOT TARGET sodium)
  add_library(sodium UNKNOWN IMPORTED)
  set_target_properties(
    sodium PROPERTIES IMPORTED_LOCATION "${sodium_LIBRARY}" INTERFACE_INCLUDE_DIRECTORIES "${sodium_INCLUDE_DIR}"
                      INTERFACE_LINK_OPTIONS "${sodium_hide_symbols}")
endif()
