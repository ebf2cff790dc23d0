# unity_group(<target> <group> <source>…): the sources, which the target has already, are compiled as one. Their paths
# are relative to the current source folder.
#
# CMake's own UNITY_BUILD includes sources by their absolute paths, so that the compiler cache finds nothing for a clone
# in another folder. CMake 4.0 has UNITY_BUILD_RELOCATABLE for this; Debian 12 has 3.25.
function(unity_group target group)
  if(NOT PEERCORE_UNITY)
    return()
  endif()
  set(unit "${CMAKE_CURRENT_BINARY_DIR}/unity/${group}.cxx")  # not .cpp: it would include itself for a namesake
  list(JOIN ARGN "\"\n#include \"" included)
  file(CONFIGURE OUTPUT "${unit}" CONTENT "#include \"@included@\"\n" @ONLY)
  set_source_files_properties(${ARGN} PROPERTIES HEADER_FILE_ONLY ON)
  target_sources(${target} PRIVATE "${unit}")
  target_include_directories(${target} PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}")
endfunction()

# unity_batches(<target> <size>): all sources of the target, in groups of that size.
function(unity_batches target size)
  get_target_property(sources ${target} SOURCES)
  list(LENGTH sources count)
  math(EXPR last "${count} - 1")
  foreach(first RANGE 0 ${last} ${size})
    list(SUBLIST sources ${first} ${size} batch)
    unity_group(${target} ${target}_${first} ${batch})
  endforeach()
endfunction()
