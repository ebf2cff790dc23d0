#pragma once

#include <optional>
#include <utility>
#include <variant>

#include "peercore/base/errc.hpp"

namespace peercore {

/// A value or the error that prevented it. Core functions that can fail return one; none of them throws.
/// Not thread-safe, as any value. `value()` on an error, or `error()` on a value, is a programming mistake.
template <class T>
class [[nodiscard]] Result {
 public:
  Result(T value) : state_(std::in_place_index<0>, std::move(value)) {}      // NOLINT(google-explicit-constructor)
  Result(Error error) : state_(std::in_place_index<1>, std::move(error)) {}  // NOLINT(google-explicit-constructor)
  Result(Errc code) : Result(Error{code, {}}) {}                             // NOLINT(google-explicit-constructor)

  [[nodiscard]] bool ok() const noexcept { return state_.index() == 0; }
  explicit operator bool() const noexcept { return ok(); }

  [[nodiscard]] T& value() & { return std::get<0>(state_); }
  [[nodiscard]] const T& value() const& { return std::get<0>(state_); }
  [[nodiscard]] T&& value() && { return std::get<0>(std::move(state_)); }
  [[nodiscard]] const Error& error() const { return std::get<1>(state_); }

 private:
  std::variant<T, Error> state_;
};

/// Success without a value, or the error that prevented it. A default-constructed one is a success.
template <>
class [[nodiscard]] Result<void> {
 public:
  Result() = default;
  Result(Error error) : error_(std::move(error)) {}  // NOLINT(google-explicit-constructor)
  Result(Errc code) : Result(Error{code, {}}) {}     // NOLINT(google-explicit-constructor)

  [[nodiscard]] bool ok() const noexcept { return !error_.has_value(); }
  explicit operator bool() const noexcept { return ok(); }
  [[nodiscard]] const Error& error() const { return *error_; }

 private:
  std::optional<Error> error_;
};

}  // namespace peercore

/// Evaluates an expression that gives a Result. If that is an error, the enclosing function returns the error.
#define PEERCORE_RETURN_IF_ERROR(...)                                 \
  do {                                                                \
    if (const auto checked_result = (__VA_ARGS__); !checked_result) { \
      return checked_result.error();                                  \
    }                                                                 \
  } while (false)
