#pragma once

#include <expected>
#include <stdexcept>
#include <utility>

#include "peercore/base/errc.hpp"

namespace peercore {

/// A value or the error that prevented it. Core functions that can fail return one; none of them throws. Unlike a plain
/// `std::expected`, it cannot be ignored, and a function returns an error without `std::unexpected`.
/// Not thread-safe, as any value. `value()` on an error, or `error()` on a value, is a programming mistake, and throws.
template <class T>
class [[nodiscard]] Result : public std::expected<T, Error> {
 public:
  using std::expected<T, Error>::expected;
  // NOLINTNEXTLINE(google-explicit-constructor)
  Result(Error error) : std::expected<T, Error>(std::unexpect, std::move(error)) {}
  Result(Errc code) : Result(Error{code, {}}) {}  // NOLINT(google-explicit-constructor)

  [[nodiscard]] bool ok() const noexcept { return this->has_value(); }
  [[nodiscard]] const Error& error() const {
    if (ok()) [[unlikely]] {
      throw std::logic_error("a successful result has no error");
    }
    return std::expected<T, Error>::error();
  }
};

}  // namespace peercore

/// Evaluates an expression that gives a Result. If that is an error, the enclosing function returns the error.
#define PEERCORE_RETURN_IF_ERROR(...)                                 \
  do {                                                                \
    if (const auto checked_result = (__VA_ARGS__); !checked_result) { \
      return checked_result.error();                                  \
    }                                                                 \
  } while (false)
