# Ninja starts a compiler for every core. The largest units need up to 1 GB each, so in a small container on a large
# host the build would be killed. These functions limit the number of compilers by the available memory.

# available_memory(<result> <root>): in MiB, or empty if unknown, as on macOS. <root> is the directory that holds proc/
# and sys/.
function(available_memory result root)
  set(limits "")
  if(EXISTS "${root}/proc/meminfo")
    file(STRINGS "${root}/proc/meminfo" line REGEX "^MemAvailable:")
    if(line MATCHES "([0-9]+) kB")
      math(EXPR limits "${CMAKE_MATCH_1} / 1024")
    endif()
  endif()

  set(cgroups "")
  if(EXISTS "${root}/proc/self/cgroup")
    file(STRINGS "${root}/proc/self/cgroup" cgroups REGEX "^[0-9]+:(memory)?:/")
  endif()
  foreach(cgroup IN LISTS cgroups)
    # The limit of any ancestor applies too. In a container, only the topmost directory may be visible.
    string(REGEX REPLACE "^[0-9]+:(memory)?:" "" cgroup "${cgroup}")
    string(REPLACE "/" ";" parts ".${cgroup}")
    set(path "")
    foreach(part IN LISTS parts)
      string(APPEND path "/${part}")
      foreach(file "${path}/memory.max" "/memory${path}/memory.limit_in_bytes")  # cgroup v2 and v1
        if(EXISTS "${root}/sys/fs/cgroup${file}")
          file(STRINGS "${root}/sys/fs/cgroup${file}" bytes)
          if(bytes MATCHES "^[0-9]+$" AND bytes LESS 1e15)  # "max" or a huge number means no limit
            math(EXPR limit "${bytes} / 1048576")
            list(APPEND limits ${limit})
          endif()
        endif()
      endforeach()
    endforeach()
  endforeach()

  list(SORT limits COMPARE NATURAL)
  list(POP_FRONT limits smallest)
  set(${result} "${smallest}" PARENT_SCOPE)
endfunction()

# limit_jobs_by_memory(<MiB>): applies to the targets that are defined afterwards.
function(limit_jobs_by_memory memory)
  if(memory STREQUAL "" OR DEFINED CMAKE_JOB_POOL_COMPILE)
    return()
  endif()
  set(memory_per_job 1024)
  set(memory_of_tools 256)  # pip, CMake and Ninja
  math(EXPR jobs "(${memory} - ${memory_of_tools}) / ${memory_per_job}")
  if(jobs LESS 1)
    set(jobs 1)
  endif()
  message(STATUS "Parallel compiler jobs: at most ${jobs}, for ${memory} MiB of available memory")

  set_property(GLOBAL APPEND PROPERTY JOB_POOLS memory=${jobs})
  set(CMAKE_JOB_POOL_COMPILE memory PARENT_SCOPE)
  set(CMAKE_JOB_POOL_LINK memory PARENT_SCOPE)

  # GCC's link-time optimization starts its own process for every core.
  cmake_host_system_information(RESULT cores QUERY NUMBER_OF_LOGICAL_CORES)
  if(CMAKE_INTERPROCEDURAL_OPTIMIZATION AND CMAKE_CXX_COMPILER_ID STREQUAL "GNU" AND jobs LESS cores)
    add_link_options(-flto=${jobs})
  endif()
endfunction()
