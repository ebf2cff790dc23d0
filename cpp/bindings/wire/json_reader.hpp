#pragma once

#include <cstddef>
#include <string_view>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// The value of a JSON text in UTF-8, in every respect what `json.loads(text.decode())` gives (a new reference), or its
/// error: json.JSONDecodeError, UnicodeDecodeError, RecursionError, ValueError (an integer of too many digits),
/// MemoryError.
///
/// Integers, NaN and the infinities, the last one of equal keys, lone surrogates: as there. What this reader does not
/// know, wrong text above all, is left to Python's own, whose result or error is returned.
///
/// With the GIL held and no Python error set. A garbage collection may run Python code meanwhile; `text`, which need
/// not end in a zero byte, must stay where it is. Nothing is stripped: white space that JSON does not know (form feed),
/// a byte order mark and an empty text are errors.
[[nodiscard]] PyObject* read_json(const char* text, std::size_t size);

/// The same for a caller with another reader for the rest: null without an error for what this one does not know.
[[nodiscard]] PyObject* try_read_json(std::string_view text, PyObject* left = nullptr);

/// The value of an HTTP response body in UTF-8, as aiohttp's `response.json()` gives it: stripped as bytes.strip()
/// does, None when nothing is left, else read as above. So a form feed around the text is no error, and the positions
/// in errors count from the first byte that is left.
[[nodiscard]] PyObject* read_json_body(std::string_view body);

/// As `read_json_body`, but in the outermost object the value of the key `left` is its JSON text, in bytes: as strictly
/// checked, and much cheaper. Where this reader leaves the text to Python's, it is a value like the others.
[[nodiscard]] PyObject* read_json_around(std::string_view body, PyObject* left);

/// The value of a JSON text that was decoded from another charset: what json.loads gives for the str, or its error.
[[nodiscard]] PyObject* read_json_str(PyObject* text);

}  // namespace peercore::bindings
