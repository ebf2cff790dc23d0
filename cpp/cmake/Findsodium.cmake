# libsodium has no CMake files of its own. Makes the target `sodium`.
include(StaticFirst)
find_static_first(sodium sodium.h)

if(EXISTS "${sodium_INCLUDE_DIR}/sodium/version.h")
  file(STRINGS "${sodium_INCLUDE_DIR}/sodium/version.h" sodium_VERSION REGEX "^#define SODIUM_VERSION_STRING ")
  string(REGEX MATCH "[0-9.]+" sodium_VERSION "${sodium_VERSION}")
endif()

include(FindPackageHandleStandardArgs)
find_package_handle_standard_args(sodium REQUIRED_VARS sodium_LIBRARY sodium_INCLUDE_DIR)
