#include <cstdlib>
#include <string>
#include <string_view>

#include "base/bindings.hpp"
#include "base/native_method.hpp"
#include "peercore/base/assert.hpp"
#include "peercore/base/platform/system.hpp"
#include "peercore/net/interfaces.hpp"
#include "peercore/storage/sqlite.hpp"

namespace peercore::bindings {
namespace {

std::string compiler() {
#if defined(__clang__)
  return "clang " __clang_version__;
#elif defined(__GNUC__)
  return "gcc " __VERSION__;
#else
  return "unknown";
#endif
}

pybind11::dict build_info() {
  pybind11::dict info;
  info["version"] = PEERCORE_VERSION;
  info["compiler"] = compiler();
  info["build_type"] = PEERCORE_BUILD_TYPE;
  info["sanitizers"] = PEERCORE_SANITIZERS;
  info["cxx_standard"] = __cplusplus;
  info["pybind11"] = std::to_string(PYBIND11_VERSION_MAJOR) + "." + std::to_string(PYBIND11_VERSION_MINOR) + "." +
                     std::to_string(PYBIND11_VERSION_MICRO);
  info["dicts_read_in_place"] = false;  // a released key of `doctor --json`
  pybind11::list libraries;
  libraries.append(std::string("SQLite ") + storage::sqlite_version());
  info["libraries"] = libraries;
  return info;
}

pybind11::dict error_table() {
  pybind11::dict table;
  for (int value = 1; value <= kLastErrc; ++value) {
    const auto code = static_cast<Errc>(value);
    table[make_error_code(code).message().c_str()] = pybind11::handle(exception_class(code));
  }
  return table;
}

pybind11::dict native_paths() {
  pybind11::dict paths;
  for (const KnownOperation& known : operations()) {
    paths[known.operation->name] = known.used;
  }
  return paths;
}

pybind11::list interface_addresses() {
  const auto found = net::interface_addresses();
  if (!found) {
    PyErr_SetFromErrno(PyExc_OSError);
    throw pybind11::error_already_set();
  }
  pybind11::list all;
  for (const net::InterfaceAddress& each : *found) {
    const pybind11::object device = steal_or_raise(PyUnicode_DecodeFSDefault(each.device.c_str()));
    all.append(
        pybind11::make_tuple(device, pybind11::bytes(each.address), pybind11::bytes(each.netmask), each.is_running));
  }
  return all;
}

// The library that Python has loaded is used, and it may be older than the one that this module was built with.
void require_supported_sqlite() {
  constexpr int kOldestSqlite = 3'034'000;
  if (storage::sqlite_version_number() < kOldestSqlite) {
    throw pybind11::import_error(std::string("peercore needs SQLite 3.34 or later, but this Python has loaded ") +
                                 storage::sqlite_version());
  }
}

}  // namespace

[[gnu::cold]] void register_runtime(pybind11::module_& module) {
#ifdef Py_GIL_DISABLED
  // The free lists and caches have no lock but the GIL. CPython enables it for this module, unless it was told not to.
  if (!pybind11::module_::import("sys").attr("_is_gil_enabled")().cast<bool>()) {
    throw pybind11::import_error("peercore needs the GIL: start Python without PYTHON_GIL=0 and without -X gil=0");
  }
#endif
  require_supported_sqlite();
  const char* const assertions = std::getenv("PEERCORE_ASSERTIONS");
  assertions_enabled = assertions != nullptr && std::string_view(assertions) == "1";
  module.attr("ASSERTIONS_ENABLED") = assertions_enabled;
  module.attr("POSIX") = platform::is_posix_build();
  module.def("error_table", error_table, "Return the core's error messages, each with its exception class.");
  module.def("build_info", build_info, "Return how this module was built: versions, compiler, linked libraries.");
  module.def("interface_addresses", interface_addresses,
             "Return the host's IP addresses as (device, packed address, packed netmask, is running).");
  module.def("native_paths", native_paths, "Return the native operations by name, and whether a service uses each.");
}

}  // namespace peercore::bindings
