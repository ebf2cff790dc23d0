# On macOS, searches Homebrew's libraries: after those of CMAKE_PREFIX_PATH, and before those of Apple's SDK.
if(NOT APPLE)
  return()
endif()

set(homebrew "$ENV{HOMEBREW_PREFIX}")
if(NOT homebrew)
  find_program(brew_command brew PATHS /opt/homebrew/bin /usr/local/bin NO_CACHE)
  if(brew_command)
    execute_process(COMMAND "${brew_command}" --prefix OUTPUT_VARIABLE homebrew OUTPUT_STRIP_TRAILING_WHITESPACE)
  endif()
endif()

if(homebrew)
  # A keg-only formula, such as sqlite, is only in its own directory.
  list(PREPEND CMAKE_SYSTEM_PREFIX_PATH "${homebrew}/opt/sqlite" "${homebrew}/opt/openssl@3" "${homebrew}")
endif()
# Some frameworks contain their own sqlite3.h or zlib.h.
set(CMAKE_FIND_FRAMEWORK LAST)
