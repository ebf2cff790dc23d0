#pragma once

#include <cstddef>
#include <string_view>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// The value of a JSON text in UTF-8, in every respect what `json.loads(text.decode())` gives (a new reference), or its
/// error: json.JSONDecodeError, UnicodeDecodeError, RecursionError, ValueError (an integer of too many digits),
/// MemoryError.
///
/// That includes large integers, NaN, repeated keys and lone surrogates. Text that this reader cannot parse, such as
/// invalid JSON, goes to `json.loads`, whose result or error is returned.
///
/// With the GIL held and no Python error set. A garbage collection may run Python code meanwhile; `text`, which need
/// not end in a zero byte, must stay where it is. Nothing is stripped: white space that JSON does not know (form feed),
/// a byte order mark and an empty text are errors.
[[nodiscard]] PyObject* read_json(const char* text, std::size_t size);

/// As `read_json`, but returns null without an error instead of calling `json.loads`. For `raw_key`, see below.
[[nodiscard]] PyObject* try_read_json(std::string_view text, PyObject* raw_key = nullptr);

/// The value of an HTTP response body in UTF-8, as aiohttp's `response.json()` gives it: stripped as bytes.strip()
/// does, None when nothing is left, else read as above. So a form feed around the text is no error, and the positions
/// in errors count from the first byte that is left.
[[nodiscard]] PyObject* read_json_body(std::string_view body);

/// As `read_json_body`, but the value of `raw_key` in the outermost object stays JSON text, in bytes. It is checked as
/// strictly, and costs much less. After a fallback to `json.loads`, it is decoded like the other values.
[[nodiscard]] PyObject* read_json_around(std::string_view body, PyObject* raw_key);

/// The value of a JSON text that was decoded from another charset: what json.loads gives for the str, or its error.
[[nodiscard]] PyObject* read_json_str(PyObject* text);

}  // namespace peercore::bindings
