#include "base/datetime.hpp"

#include <datetime.h>

#include <chrono>

namespace peercore::bindings {
namespace {

constexpr int kSecondsPerDay = 86'400;
constexpr int kSecondsPerMinute = 60;

// A new reference, null with an error set.
PyObject* zone_of(std::int32_t offset_s) {
  if (offset_s == 0) {
    Py_INCREF(PyDateTime_TimeZone_UTC);
    return PyDateTime_TimeZone_UTC;
  }
  const Ref delta = Ref::steal(PyDelta_FromDSU(0, offset_s, 0));
  return delta ? PyTimeZone_FromOffset(delta.get()) : nullptr;
}

}  // namespace

bool prepare_datetime() {
  PyDateTime_IMPORT;
  return PyDateTimeAPI != nullptr;
}

bool is_datetime(PyObject* object) noexcept { return PyDateTime_Check(object); }

bool has_plain_zone(PyObject* datetime) noexcept {
  PyObject* const zone = PyDateTime_DATE_GET_TZINFO(datetime);
  return zone == Py_None || zone == PyDateTime_TimeZone_UTC;
}

bool has_fixed_offset(PyObject* datetime) noexcept {
  return Py_TYPE(PyDateTime_DATE_GET_TZINFO(datetime)) == Py_TYPE(PyDateTime_TimeZone_UTC);
}

TimeRefusal read_datetime(PyObject* datetime, ZonedTime& out) {
  using namespace std::chrono;
  out.offset_s = 0;
  microseconds offset{0};
  if (PyObject* const zone = PyDateTime_DATE_GET_TZINFO(datetime); zone != PyDateTime_TimeZone_UTC) {
    // Calls the base class's method, ignoring overrides.
    const Ref delta = Ref::steal(
        PyObject_CallMethod(reinterpret_cast<PyObject*>(PyDateTimeAPI->DateTimeType), "utcoffset", "O", datetime));
    if (!delta) {
      return TimeRefusal::raised;
    }
    if (delta.get() == Py_None) {
      return TimeRefusal::no_zone;
    }
    const int whole =
        PyDateTime_DELTA_GET_DAYS(delta.get()) * kSecondsPerDay + PyDateTime_DELTA_GET_SECONDS(delta.get());
    const int fraction = PyDateTime_DELTA_GET_MICROSECONDS(delta.get());
    offset = seconds(whole) + microseconds(fraction);
    out.offset_s = fraction == 0 && whole % kSecondsPerMinute == 0 ? whole : 0;
  }
  const sys_days midnight =
      year(PyDateTime_GET_YEAR(datetime)) / PyDateTime_GET_MONTH(datetime) / PyDateTime_GET_DAY(datetime);
  const microseconds clock = hours(PyDateTime_DATE_GET_HOUR(datetime)) + minutes(PyDateTime_DATE_GET_MINUTE(datetime)) +
                             seconds(PyDateTime_DATE_GET_SECOND(datetime)) +
                             microseconds(PyDateTime_DATE_GET_MICROSECOND(datetime)) - offset;
  out.us = (midnight.time_since_epoch() + clock).count();
  return out.us < kEarliestUs || out.us > kLatestUs ? TimeRefusal::out_of_range : TimeRefusal::none;
}

PyObject* make_datetime(const ZonedTime& time) {
  using namespace std::chrono;
  const sys_time<microseconds> local{microseconds(time.us) + seconds(time.offset_s)};
  const auto midnight = floor<days>(local);
  const year_month_day date{midnight};
  const hh_mm_ss clock{local - midnight};
  const Ref zone = Ref::steal(zone_of(time.offset_s));
  if (!zone) {
    return nullptr;
  }
  return PyDateTimeAPI->DateTime_FromDateAndTime(
      static_cast<int>(date.year()), static_cast<int>(static_cast<unsigned>(date.month())),
      static_cast<int>(static_cast<unsigned>(date.day())), static_cast<int>(clock.hours().count()),
      static_cast<int>(clock.minutes().count()), static_cast<int>(clock.seconds().count()),
      static_cast<int>(clock.subseconds().count()), zone.get(), PyDateTimeAPI->DateTimeType);
}

}  // namespace peercore::bindings
