# libdeflate has CMake files of its own only since 1.15. Makes the target `deflate`.
include(StaticFirst)
find_static_first(deflate libdeflate.h)

include(FindPackageHandleStandardArgs)
find_package_handle_standard_args(deflate REQUIRED_VARS deflate_LIBRARY deflate_INCLUDE_DIR)
