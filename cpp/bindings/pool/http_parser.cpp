// The URL parser for peercore.base.url; and the bare HTTP codec, for tests that compare it with aiohttp and yarl.
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/bindings.hpp"
#include "peercore/net/tls_context.hpp"
#include "peercore/wire/http/response_parser.hpp"
#include "peercore/wire/http/target.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using wire::http::QueryParameter;
using wire::http::ResponseParser;

py::dict head_of(const wire::http::ResponseHead& head) {
  py::list headers;
  for (const auto& [name, value] : head.headers) {
    headers.append(py::make_tuple(py::bytes(name), py::bytes(value)));
  }
  py::dict response;
  response["status"] = head.status;
  response["minor_version"] = head.minor_version;
  response["reason"] = py::bytes(head.reason);
  response["headers"] = headers;
  response["keep_alive"] = head.keep_alive;
  return response;
}

// Reads one response off `bytes`, as if the connection were closed after them; the error's text when it is not whole.
std::optional<std::string> take_response(ResponseParser& parser, bool head, std::string_view& bytes,
                                         py::dict& response) {
  parser.expect(head);
  std::string body;
  while (true) {
    auto read = parser.next(bytes);
    if (read.ok() && read.value().event == ResponseParser::Event::need_more) {
      read = parser.end_of_stream();
    }
    if (!read) {
      return read.error().message();
    }
    const ResponseParser::Step& step = read.value();
    body += step.data;
    bytes.remove_prefix(step.consumed);
    if (step.event == ResponseParser::Event::head) {
      response = head_of(parser.head());
    }
    if (step.event == ResponseParser::Event::complete) {
      response["body"] = py::bytes(body);
      return std::nullopt;
    }
  }
}

py::tuple parse_http_responses(const py::bytes& data, bool head) {
  py::list responses;
  std::optional<std::string> error;
  std::string_view rest = data;
  ResponseParser parser;
  do {
    py::dict response;
    const std::size_t before = rest.size();
    error = take_response(parser, head, rest, response);
    if (!error) {
      response["size"] = before - rest.size();
      responses.append(response);
    }
  } while (!error && parser.head().keep_alive && !rest.empty());
  return py::make_tuple(responses, error);
}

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

py::bytes spki_digest(std::string_view der) {
  const auto digest = net::public_key_digest(der);
  if (!digest) {
    throw py::value_error("the server showed no readable certificate to check spki_pins against");
  }
  return {reinterpret_cast<const char*>(digest->data()), digest->size()};
}

}  // namespace

void register_http_parser(pybind11::module_& module) {
  module.def("url_scheme", &wire::http::scheme_of, py::arg("text"), "Return the scheme in lower case, or ''.");
  module.def("parse_url", &url_parts, py::arg("text"),
             "Return the fields of peercore.base.url.Url. Raises ValueError.");
  module.def("split_at_host", &split_at_host, py::arg("text"), "Return a URL before its host, the host, and the rest.");
  module.def("public_key_digest", &spki_digest, py::arg("der"), "Return SHA-256 of a certificate's public key.");
  module.def(
      "parse_http_responses", &parse_http_responses, py::arg("data"), py::arg("head"),
      "Return the responses that the bytes hold, each a dict, and the text of the error that ended them, or None.");
  module.def("http_request_target", &http_request_target, py::arg("base"), py::arg("path"), py::arg("parameters"),
             "Return the target of a request to a path below a base URL. Raises ValueError.");
  module.def("http_redirect", &http_redirect, py::arg("base"), py::arg("target"), py::arg("location"),
             "Return origin and target that a Location leads to. Raises peercore.pool.errors.BadAnswer.");
}

}  // namespace peercore::bindings
