#pragma once

#include "base/python_api.hpp"
#include "peercore/base/iso_time.hpp"

namespace peercore::bindings {

/// Makes datetime's C interface known to the functions below. False with an error set.
[[nodiscard]] bool prepare_datetime();

/// Whether an object is a datetime.datetime.
[[nodiscard]] bool is_datetime(PyObject* object) noexcept;
/// Whether asking a datetime for its offset runs no Python code but datetime's own.
[[nodiscard]] bool has_plain_zone(PyObject* datetime) noexcept;
/// Whether its zone is a datetime.timezone.
[[nodiscard]] bool has_fixed_offset(PyObject* datetime) noexcept;

enum class TimeRefusal {
  none,
  no_zone,       ///< a naive datetime
  out_of_range,  ///< in UTC outside the years 1 to 9999
  raised,        ///< a Python error is set
};
/// The moment that a datetime stands for, with its offset; in UTC when that is not whole minutes: RFC 3339 has no form
/// for those.
[[nodiscard]] TimeRefusal read_datetime(PyObject* datetime, ZonedTime& out);

/// A datetime with the offset that the time has, as datetime.timezone: a new reference, or null with an error set.
[[nodiscard]] PyObject* make_datetime(const ZonedTime& time);

}  // namespace peercore::bindings
