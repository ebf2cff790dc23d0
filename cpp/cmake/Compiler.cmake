# Enables C++ if there is a compiler. Without one CMake would stop here with an error of its own, before
# Dependencies.cmake could say what to install.
if("$ENV{CXX}" STREQUAL "")
  set(compiler_names c++ g++ clang++)
else()
  separate_arguments(compiler_command UNIX_COMMAND "$ENV{CXX}")
  list(GET compiler_command 0 compiler_names)
endif()
find_program(compiler_path NAMES ${compiler_names} NO_CACHE)

if(CMAKE_CXX_COMPILER OR compiler_path OR EXISTS "$ENV{CXX}")
  enable_language(CXX)
else()
  list(JOIN compiler_names ", " compiler_names)
  note_unmet("a C++ compiler was not found (looked for ${compiler_names})" g++ gcc-c++)
endif()

if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU" AND CMAKE_CXX_COMPILER_VERSION VERSION_LESS 11)
  note_unmet("GCC ${CMAKE_CXX_COMPILER_VERSION} is too old: 11 or later is required" g++ gcc-c++)
elseif(CMAKE_CXX_COMPILER_ID STREQUAL "Clang" AND CMAKE_CXX_COMPILER_VERSION VERSION_LESS 14)
  note_unmet("Clang ${CMAKE_CXX_COMPILER_VERSION} is too old: 14 or later is required" clang clang)
endif()
