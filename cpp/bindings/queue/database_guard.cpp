// What peercore.base.database needs to protect the files that it opens with the sqlite3 module.
#include "peercore/storage/database_guard.hpp"

#include <string>

#include "base/bindings.hpp"

namespace peercore::bindings {

[[gnu::cold]] void register_database_guard(pybind11::module_& module) {
  namespace py = pybind11;
  using storage::DatabaseGuard;
  py::class_<DatabaseGuard>(module, "DatabaseGuard", "Backs up a connection's file locks. The default guards nothing.")
      .def(py::init<>())
      .def(py::init([](const std::string& path, bool is_wal, bool is_exclusive) {
             if (!is_wal) {
               return value_or_raise(DatabaseGuard::for_rollback_journal(path));
             }
             return value_or_raise(is_exclusive ? DatabaseGuard::for_exclusive_wal(path)
                                                : DatabaseGuard::for_shared_wal(path));
           }),
           py::arg("path"), py::arg("is_wal"), py::arg("is_exclusive"))
      .def("begin_write", &DatabaseGuard::begin_write, "Back up the write lock. Return False if it has been lost.")
      .def("end_write", &DatabaseGuard::end_write, "Undo `begin_write`, after the commit or rollback.")
      .def("before_close", &DatabaseGuard::before_close, "Let the connection delete the log if it is the last one.")
      .def(
          "release", [](DatabaseGuard& guard) { guard = {}; },
          "Release what is left, after the connection has closed.");
  module.def(
      "leak", [](py::handle object) { object.inc_ref(); },
      "Keep an object from being destroyed, even when the interpreter exits.");
}

}  // namespace peercore::bindings
