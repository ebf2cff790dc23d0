# install_licence(<library> <prefix> [<file>…]): installs the licence of a library whose code is part of the extension.
#
# The text is the first that exists of the given files, and of the places where distributions put it below <prefix>.
# -DPEERCORE_LICENCES=<directory> overrides that with <directory>/<library>.txt.
function(install_licence library prefix)
  set(candidates ${ARGN} "${prefix}/share/doc/${library}-dev/copyright" "${prefix}/share/licenses/${library}/LICENSE")
  if(PEERCORE_LICENCES)
    list(PREPEND candidates "${PEERCORE_LICENCES}/${library}.txt")
  endif()
  foreach(candidate IN LISTS candidates)
    if(EXISTS "${candidate}")
      file(REAL_PATH "${candidate}" text)
      install(FILES "${text}" DESTINATION peercore/lib/licences RENAME "${library}.txt")
      return()
    endif()
  endforeach()
  # Only distributing the build requires the licence, so its absence must not stop an installation.
  message(WARNING "The licence of ${library} was not found. If you distribute this build, save it as ${library}.txt in "
                  "a directory, and pass that as -DPEERCORE_LICENCES.")
endfunction()
