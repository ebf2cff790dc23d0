# Several distributions ship zstd without its CMake files. Makes the target `zstd`.
find_path(zstd_INCLUDE_DIR zstd.h)
if(zstd_USE_STATIC_LIBS)
  find_library(zstd_LIBRARY libzstd.a)
else()
  find_library(zstd_LIBRARY zstd)
endif()
mark_as_advanced(zstd_INCLUDE_DIR zstd_LIBRARY)

if(EXISTS "${zstd_INCLUDE_DIR}/zstd.h")
  file(STRINGS "${zstd_INCLUDE_DIR}/zstd.h" zstd_VERSION REGEX "^#define ZSTD_VERSION_(MAJOR|MINOR|RELEASE) ")
  string(REGEX MATCHALL "[0-9]+" zstd_VERSION "${zstd_VERSION}")
  list(JOIN zstd_VERSION . zstd_VERSION)
endif()

include(FindPackageHandleStandardArgs)
find_package_handle_standard_args(zstd REQUIRED_VARS zstd_LIBRARY zstd_INCLUDE_DIR)
if(zstd_FOUND AND NOT TARGET zstd)
  add_library(zstd UNKNOWN IMPORTED)
  set_target_properties(
    zstd PROPERTIES IMPORTED_LOCATION "${zstd_LIBRARY}" INTERFACE_INCLUDE_DIRECTORIES "${zstd_INCLUDE_DIR}")
endif()
