# Collects every dependency that is missing or too old, so that a user can install them all with one command instead of
# meeting one error per attempt.

# note_unmet(<problem> [APT <package>…] [DNF <package>…] [BREW <formula>…]): adds an entry to the error of
# fail_if_unmet().
function(note_unmet problem)
  cmake_parse_arguments(packages "" "" "APT;DNF;BREW" ${ARGN})
  set_property(GLOBAL APPEND_STRING PROPERTY PEERCORE_UNMET "  - ${problem}\n")
  foreach(manager APT DNF BREW)
    foreach(package IN LISTS packages_${manager})
      set_property(GLOBAL APPEND_STRING PROPERTY PEERCORE_UNMET_${manager} " ${package}")
    endforeach()
  endforeach()
endfunction()

# require_package(<name> [MINIMUM <version>] APT <packages> DNF <packages> [BREW <formula>] [find_package arguments…])
#
# The version is compared here, because find_package reports an old version as "not found".
macro(require_package name)
  cmake_parse_arguments(required "" "MINIMUM;APT;DNF;BREW" "" ${ARGN})
  set(required_packages APT ${required_APT} DNF ${required_DNF} BREW ${required_BREW})
  if(NOT CMAKE_CXX_COMPILER_LOADED)
    note_unmet("${name} cannot be checked without a compiler" ${required_packages})
  else()
    find_package(${name} ${required_UNPARSED_ARGUMENTS} QUIET)
    string(TOUPPER ${name} upper_name)
    set(found_version "${${name}_VERSION}")
    if(NOT found_version)
      set(found_version "${${upper_name}_VERSION}")  # FindOpenSSL's spelling
    endif()

    if(NOT ${name}_FOUND)
      note_unmet("${name} was not found, or lacks its development files" ${required_packages})
    elseif(required_MINIMUM AND found_version AND found_version VERSION_LESS required_MINIMUM)
      note_unmet("${name} ${found_version} is too old: ${required_MINIMUM} or later is required" ${required_packages})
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
  get_property(brew GLOBAL PROPERTY PEERCORE_UNMET_BREW)
  # CMake does not wrap indented lines, so the commands can be copied.
  set(advice "")
  if(NOT APPLE AND apt)
    string(APPEND advice "On Debian or Ubuntu:\n  apt-get update\n  apt-get install${apt}\n"
                         "On Fedora, or on RHEL with the EPEL and CRB repositories:\n  dnf install${dnf}\n")
  elseif(APPLE AND brew)
    string(APPEND advice "With Homebrew:\n  brew install${brew}\n")
  endif()
  message(FATAL_ERROR
    "peercore cannot be built:\n${problems}${advice}"
    "To use libraries from another prefix, set CMAKE_PREFIX_PATH. To use another compiler, set CXX.")
endfunction()
