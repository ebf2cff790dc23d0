# Cross-compiles for Macs with Apple silicon. `.ci/check-macos` fills the directory that MACOS_TOOLS names.
set(tools "$ENV{MACOS_TOOLS}")
set(binutils "${tools}/linker/bin/arm64-apple-darwin20.0.0")

set(CMAKE_SYSTEM_NAME Darwin)
set(CMAKE_SYSTEM_VERSION 23.0)
set(CMAKE_SYSTEM_PROCESSOR arm64)
set(CMAKE_OSX_SYSROOT "${tools}/sdk" CACHE PATH "")
set(CMAKE_OSX_DEPLOYMENT_TARGET 14.0 CACHE STRING "")

set(CMAKE_CXX_COMPILER "${CMAKE_CURRENT_LIST_DIR}/clang++")
set(CMAKE_EXE_LINKER_FLAGS_INIT "--ld-path=${binutils}-ld")
set(CMAKE_MODULE_LINKER_FLAGS_INIT "--ld-path=${binutils}-ld")
set(CMAKE_AR "${binutils}-ar" CACHE FILEPATH "")
set(CMAKE_RANLIB "${binutils}-ranlib" CACHE FILEPATH "")
set(CMAKE_STRIP "${binutils}-strip" CACHE FILEPATH "")
set(CMAKE_INSTALL_NAME_TOOL "${binutils}-install_name_tool" CACHE FILEPATH "")

# FindPython insists on an emulator, but is given this machine's interpreter.
set(CMAKE_CROSSCOMPILING_EMULATOR env)

# No other header or library may come from the Linux system.
set(CMAKE_FIND_ROOT_PATH "${tools}")
set(CMAKE_FIND_ROOT_PATH_MODE_PROGRAM NEVER)
set(CMAKE_FIND_ROOT_PATH_MODE_LIBRARY ONLY)
set(CMAKE_FIND_ROOT_PATH_MODE_INCLUDE ONLY)
