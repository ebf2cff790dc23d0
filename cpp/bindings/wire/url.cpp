// The URL parser for peercore.base.url. Request targets and redirects are bound for tests that compare with yarl.
#include <string>
#include <string_view>
#include <vector>

#include "base/bindings.hpp"
#include "peercore/wire/http/target.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using wire::http::QueryParameter;

std::string http_request_target(std::string_view base, std::string_view path,
                                const std::vector<QueryParameter>& parameters) {
  return value_or_raise(wire::http::request_target(value_or_raise(wire::http::parse_url(base)), path, parameters));
}

py::tuple http_redirect(std::string_view base, std::string_view target, std::string_view location) {
  const auto to =
      value_or_raise(wire::http::resolve_redirect(value_or_raise(wire::http::parse_url(base)), target, location));
  return py::make_tuple(to.url.origin(), to.target);
}

py::tuple url_parts(std::string_view text) {
  std::string_view rest;
  const auto url = value_or_raise(wire::http::parse_any_url(text, rest));
  return py::make_tuple(url.scheme, url.userinfo, url.host, url.port, wire::http::server_name_of(url.host),
                        url.unix_path, rest);
}

py::tuple split_at_host(std::string_view text) {
  const std::string_view host = wire::http::host_in(text);
  const auto at = static_cast<std::size_t>(host.data() - text.data());
  return py::make_tuple(py::bytes(text.substr(0, at)), py::bytes(host), py::bytes(text.substr(at + host.size())));
}

}  // namespace

[[gnu::cold]] void register_url(pybind11::module_& module) {
  module.def("url_scheme", &wire::http::scheme_of, py::arg("text"), "Return the scheme in lower case, or ''.");
  module.def("parse_url", &url_parts, py::arg("text"),
             "Return the fields of peercore.base.url.Url. Raises ValueError.");
  module.def("split_at_host", &split_at_host, py::arg("text"), "Return a URL before its host, the host, and the rest.");
  module.def("http_request_target", &http_request_target, py::arg("base"), py::arg("path"), py::arg("parameters"),
             "Return the target of a request to a path below a base URL. Raises ValueError.");
  module.def("http_redirect", &http_redirect, py::arg("base"), py::arg("target"), py::arg("location"),
             "Return origin and target that a Location leads to. Raises peercore.pool.errors.BadAnswer.");
}

}  // namespace peercore::bindings
