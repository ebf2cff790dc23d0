# Enables C++ if there is a compiler. Without one CMake would stop here with an error of its own, before
# Dependencies.cmake could say what to install.
if("$ENV{CXX}" STREQUAL "")
  set(compiler_names c++ g++ clang++)
else()
  separate_arguments(compiler_command UNIX_COMMAND "$ENV{CXX}")
  list(GET compiler_command 0 compiler_names)
endif()
find_program(compiler_path NAMES ${compiler_names} NO_CACHE)

# Distributions often have an older compiler, so no package is suggested.
set(compiler_advice "To get one, see ${PROJECT_SOURCE_DIR}/docs/services/install.md#the-toolchain")

if(CMAKE_CXX_COMPILER OR compiler_path OR EXISTS "$ENV{CXX}")
  enable_language(CXX)
else()
  list(JOIN compiler_names ", " compiler_names)
  note_unmet("a C++ compiler was not found (looked for ${compiler_names}): GCC 16 is required. ${compiler_advice}")
endif()

if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU" AND CMAKE_CXX_COMPILER_VERSION VERSION_LESS 16)
  note_unmet("GCC ${CMAKE_CXX_COMPILER_VERSION} is too old: 16 or later is required. ${compiler_advice}")
elseif(CMAKE_CXX_COMPILER_ID STREQUAL "Clang" AND CMAKE_CXX_COMPILER_VERSION VERSION_LESS 22)
  note_unmet("Clang ${CMAKE_CXX_COMPILER_VERSION} is too old: 22 or later is required. ${compiler_advice}")
elseif(CMAKE_CXX_COMPILER_ID STREQUAL "AppleClang" AND CMAKE_CXX_COMPILER_VERSION VERSION_LESS 21)
  note_unmet("Apple Clang ${CMAKE_CXX_COMPILER_VERSION} is too old: the Command Line Tools 26.4 or later are required")
endif()

# The compiler is asked, because it chooses the deployment target itself if none is set. tests/macos builds for 14.
if(APPLE AND CMAKE_CXX_COMPILER_LOADED)
  try_compile(targets_supported_macos SOURCE_FROM_CONTENT target.cpp [[
    #if __ENVIRONMENT_MAC_OS_X_VERSION_MIN_REQUIRED__ < 140000
    #error
    #endif
    int main() {}
  ]] NO_CACHE)
  if(NOT targets_supported_macos)
    note_unmet("macOS 14 or later is required, also as MACOSX_DEPLOYMENT_TARGET if that is set")
    unset(CMAKE_OSX_DEPLOYMENT_TARGET CACHE)  # so that the next attempt reads the environment variable again
  endif()
endif()
