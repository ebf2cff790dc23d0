# find_static_first(<name> <header>): finds lib<name> and its header, and makes the target <name> if both exist.
#
# This is for libraries that slim container images lack, so on Linux the static one is preferred. `-D<name>_LIBRARY=`
# overrides that.
#
# Another copy in the process, such as PyNaCl's libsodium, must not mix with ours. macOS ensures that by itself, because
# it binds each symbol to the library that had it at link time.
include_guard()

# An archive that was compiled without -fPIC cannot be part of an extension module.
function(check_position_independent result library)
  if(library MATCHES "\\.a$")
    try_compile(links SOURCE_FROM_CONTENT empty.cpp "\n" NO_CACHE
                LINK_OPTIONS -shared -Wl,-z,text -Wl,--exclude-libs,ALL
                LINK_LIBRARIES -Wl,--whole-archive "${library}" -Wl,--no-whole-archive)
    set(${result} ${links} PARENT_SCOPE)
  endif()
endfunction()

function(find_static_first name header)
  if(APPLE)
    set(files lib${name}.dylib)
    set(hide_symbols "")
  else()
    set(files lib${name}.a ${name})
    set(hide_symbols -Wl,--exclude-libs,lib${name}.a)
  endif()
  find_path(${name}_INCLUDE_DIR ${header})
  find_library(${name}_LIBRARY NAMES ${files} NAMES_PER_DIR VALIDATOR check_position_independent)
  mark_as_advanced(${name}_INCLUDE_DIR ${name}_LIBRARY)
  if(${name}_INCLUDE_DIR AND ${name}_LIBRARY AND NOT TARGET ${name})
    add_library(${name} UNKNOWN IMPORTED)
    set_target_properties(
      ${name} PROPERTIES IMPORTED_LOCATION "${${name}_LIBRARY}" INTERFACE_INCLUDE_DIRECTORIES "${${name}_INCLUDE_DIR}"
                         INTERFACE_LINK_OPTIONS "${hide_symbols}")
  endif()
endfunction()
