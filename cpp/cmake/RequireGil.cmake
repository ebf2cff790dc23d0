# The extension's free lists and caches have no lock but the GIL.
execute_process(COMMAND "${Python_EXECUTABLE}" -c "import sysconfig; print(sysconfig.get_config_var('Py_GIL_DISABLED'))"
                OUTPUT_VARIABLE gil_disabled OUTPUT_STRIP_TRAILING_WHITESPACE)
if(gil_disabled STREQUAL "1")
  message(FATAL_ERROR "peercore needs the GIL, but ${Python_EXECUTABLE} is a free-threaded build: "
                      "use a standard CPython.")
endif()
