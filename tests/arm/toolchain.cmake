# conda-forge's cross compiler for aarch64, in the prefix that ARM_COMPILER names. The libraries are Debian's, in the
# directory that make_sysroot filled. QEMU_LD_PREFIX names it, so qemu looks there too.
set(CMAKE_SYSTEM_NAME Linux)
set(CMAKE_SYSTEM_PROCESSOR aarch64)
set(CMAKE_CXX_COMPILER "$ENV{ARM_COMPILER}/bin/aarch64-conda-linux-gnu-g++")
set(CMAKE_SYSROOT "$ENV{QEMU_LD_PREFIX}")

# The compiler may not know Debian's directories for one architecture.
set(CMAKE_LIBRARY_ARCHITECTURE aarch64-linux-gnu)
set(CMAKE_CXX_FLAGS_INIT
    "-B${CMAKE_SYSROOT}/usr/lib/aarch64-linux-gnu -isystem ${CMAKE_SYSROOT}/usr/include/aarch64-linux-gnu")
# Debian's libstdc++ is older than the compiler's.
set(CMAKE_EXE_LINKER_FLAGS_INIT
    "-static-libstdc++ -static-libgcc -Wl,-rpath-link,${CMAKE_SYSROOT}/lib/aarch64-linux-gnu")

set(CMAKE_FIND_ROOT_PATH_MODE_PROGRAM NEVER)
set(CMAKE_FIND_ROOT_PATH_MODE_LIBRARY ONLY)
set(CMAKE_FIND_ROOT_PATH_MODE_INCLUDE ONLY)
if(DEFINED SKBUILD)
  set(CMAKE_CROSSCOMPILING_EMULATOR env)  # FindPython runs tests/arm/python, which starts qemu itself
else()
  set(CMAKE_CROSSCOMPILING_EMULATOR qemu-aarch64)
endif()
