#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "base/python_api.hpp"
#include "peercore/wire/json/escape.hpp"

namespace peercore::bindings {

using JsonEncoding = wire::json::Encoding;

/// Appends the JSON text of `value` to `out`, exactly as json.dumps writes it with its default settings (`compact`:
/// with the separators "," and ":"). With `JsonEncoding::utf8`, it is
/// `json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace")`.
///
/// Knows the plain types only: exact dict, list, tuple, str, int, float, bool, None, and all but the first three as
/// keys. False for anything else, for integers beyond 64 bits, for NaN and infinities and for deep nesting, with no
/// Python error set and nothing appended: the caller then asks Python's own encoder, whose result or error counts. Runs
/// no Python code.
[[nodiscard]] bool write_json(PyObject* value, bool compact, std::string& out,
                              JsonEncoding encoding = JsonEncoding::ascii);
/// The same in ASCII, overwriting `room`. That keeps its size for the next call, because growing it again would write
/// it twice. The result is valid until `room` changes.
[[nodiscard]] std::optional<std::string_view> write_json_over(std::string& room, PyObject* value, bool compact);

/// A new str of the same text, with spaces behind the separators. Null, with no Python error set, where `write_json` is
/// false.
[[nodiscard]] Ref json_text(PyObject* value);

/// Appends the JSON text of any `value`, which by default is what aiohttp sends for `json=`. False, with the
/// error of json.dumps set (TypeError, ValueError; that too for deep nesting) and nothing appended, when there is none.
///
/// Asks json.dumps for what `write_json` does not support, so Python code may run.
[[nodiscard]] bool append_json(std::string& out, PyObject* value, JsonEncoding encoding = JsonEncoding::ascii);

/// Replaces a RecursionError that is set with the ValueError of a payload that is nested too deep.
void report_depth_as_value_error();

}  // namespace peercore::bindings
