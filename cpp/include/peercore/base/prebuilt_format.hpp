#pragma once

// Shortens the build. Every precompiled header includes this one.
//
// <chrono> and <ostream> include <format>, whose inline functions make GCC instantiate all standard formatters in every
// translation unit. That is about half the time of a small unit. libstdc++ ships these instances, but declares them
// only in C++20. They would not know the formatters of C++23, which nothing here uses. The names are private to
// libstdc++, so this applies only to the release in which they are known.

#include <version>

#if defined(_GLIBCXX_RELEASE) && _GLIBCXX_RELEASE == 16 && _GLIBCXX_EXTERN_TEMPLATE > 0
#include <format>

namespace std::__format {
extern template _Sink_iter<char> __do_vformat_to<char, 1>(_Sink_iter<char>, string_view, format_context&);
extern template _Sink_iter<wchar_t> __do_vformat_to<wchar_t, 1>(_Sink_iter<wchar_t>, wstring_view, wformat_context&);
}  // namespace std::__format
#endif
