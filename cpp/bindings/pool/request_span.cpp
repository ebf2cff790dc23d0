#include "pool/request_span.hpp"

#include <array>
#include <string_view>

#include "peercore/wire/http/field.hpp"
#include "pool/http_request.hpp"

namespace peercore::bindings {
namespace {

constexpr std::string_view kLineEnd = "\r\n";

// Python functions, imported on first use.
PyObject *start_native_span_ = nullptr, *end_span_ = nullptr;

// `name` ends in a colon.
bool has_field(std::string_view head, std::string_view name) noexcept {
  for (std::size_t at = head.find('\n'); at != std::string_view::npos; at = head.find('\n', at + 1)) {
    if (wire::http::equals_ignoring_case(head.substr(at + 1, name.size()), name)) {
      return true;
    }
  }
  return false;
}

}  // namespace

bool has_tracer_provider() {
  static PyObject* const api_name = PyUnicode_InternFromString("opentelemetry.trace");
  static PyObject* const provider_name = PyUnicode_InternFromString("_TRACER_PROVIDER");
  PyObject* api = PyDict_GetItemWithError(PyImport_GetModuleDict(), api_name);
  if (api == nullptr || !PyModule_Check(api)) [[likely]] {
    return false;
  }
  PyObject* provider = PyDict_GetItemWithError(PyModule_GetDict(api), provider_name);
  return provider != nullptr && provider != Py_None;
}

bool start_span(PoolCall& call, std::string& head) {
  if (has_field(head, "traceparent:")) {
    return true;
  }
  if (import_cached(start_native_span_, "peercore.pool.span", "start_native_span") == nullptr) {
    return false;
  }
  const bool has_whole_target = call.kind == PoolCall::Kind::single_post || call.kind == PoolCall::Kind::json_post;
  const std::array arguments{call.published.get(), call.method.get(), has_whole_target ? Py_None : call.path.get(),
                             call.params ? call.params.get() : Py_None};
  const Ref started = Ref::steal(PyObject_Vectorcall(start_native_span_, arguments.data(), arguments.size(), nullptr));
  PyObject *span = nullptr, *parent = nullptr, *state = nullptr;
  if (!started || PyArg_UnpackTuple(started.get(), "start_native_span", 3, 3, &span, &parent, &state) == 0) {
    return false;
  }
  call.span = Ref::share(span);
  const auto add_field = [&head](std::string_view name, PyObject* value) {
    if (std::string_view text; view_text(value, text) && !text.empty() && !has_field(head, name)) {
      head.resize(head.size() - kLineEnd.size());  // the empty line
      head.append(name).append(" ").append(text).append(kLineEnd).append(kLineEnd);
    }
  };
  add_field("traceparent:", parent);
  add_field("tracestate:", state);
  return true;
}

bool end_span(PoolCall& call, int status) noexcept {
  const Ref span = std::move(call.span);
  return !span || (import_cached(end_span_, "peercore.pool.span", "end_span") != nullptr &&
                   Ref::steal(PyObject_CallFunction(end_span_, "Oi", span.get(), status)));
}

}  // namespace peercore::bindings
