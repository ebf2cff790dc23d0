# Collects every dependency that is missing or too old, so that a user can install them all with one command instead of
# meeting one error per attempt.

# note_unmet(<problem> <apt packages> <dnf packages>): adds an entry to the error of fail_if_unmet().
function(note_unmet problem apt dnf)
  set_property(GLOBAL APPEND_STRING PROPERTY PEERCORE_UNMET "  - ${problem}\n")
  set_property(GLOBAL APPEND_STRING PROPERTY PEERCORE_UNMET_APT " ${apt}")
  set_property(GLOBAL APPEND_STRING PROPERTY PEERCORE_UNMET_DNF " ${dnf}")
endfunction()

# require_package(<name> [MINIMUM <version>] APT <packages> DNF <packages> [find_package arguments…])
#
# The version is compared here, because find_package reports an old version as "not found".
macro(require_package name)
  cmake_parse_arguments(required "" "MINIMUM;APT;DNF" "" ${ARGN})
  if(NOT CMAKE_CXX_COMPILER_LOADED)
    note_unmet("${name} cannot be checked without a compiler" "${required_APT}" "${required_DNF}")
  else()
    find_package(${name} ${required_UNPARSED_ARGUMENTS} QUIET)
    string(TOUPPER ${name} upper_name)
    set(found_version "${${name}_VERSION}")
    if(NOT found_version)
      set(found_version "${${upper_name}_VERSION}")  # FindOpenSSL's spelling
    endif()

    if(NOT ${name}_FOUND)
      note_unmet("${name} was not found, or lacks its development files" "${required_APT}" "${required_DNF}")
    elseif(required_MINIMUM AND found_version AND found_version VERSION_LESS required_MINIMUM)
      note_unmet("${name} ${found_version} is too old: ${required_MINIMUM} or later is required"
                 "${required_APT}" "${required_DNF}")
    endif()
  endif()
endmacro()

function(fail_if_unmet)
  get_property(problems GLOBAL PROPERTY PEERCORE_UNMET)
  if(NOT problems)
    return()
  endif()
  get_property(apt GLOBAL PROPERTY PEERCORE_UNMET_APT)
  get_property(dnf GLOBAL PROPERTY PEERCORE_UNMET_DNF)
  # CMake does not wrap indented lines, so the commands can be copied.
  message(FATAL_ERROR
    "peercore cannot be built:\n${problems}"
    "On Debian or Ubuntu:\n  apt-get update\n  apt-get install${apt}\n"
    "On Fedora, or on RHEL with the EPEL and CRB repositories:\n  dnf install${dnf}\n"
    "To use libraries from another prefix, set CMAKE_PREFIX_PATH. To use another compiler, set CXX.")
endfunction()
