// From Python's arguments to the bytes of a request.
#include <algorithm>
#include <span>
#include <string>
#include <vector>

#include "base/dict_items.hpp"
#include "base/errors.hpp"
#include "peercore/wire/http/request_writer.hpp"
#include "peercore/wire/http/target.hpp"
#include "pool/http_request.hpp"

namespace peercore::bindings {
namespace {

using wire::http::equals_ignoring_case;
using wire::http::Framing;
using wire::http::Header;
using wire::http::QueryParameter;

// Calls `use(name, value)` for each pair of a dict or of a list of pairs. False when it is neither, or `use` says so.
template <class Use>
bool each_pair(PyObject* pairs, const Use& use) {
  if (pairs == nullptr || pairs == Py_None) {
    return true;
  }
  if (PyDict_CheckExact(pairs)) {
    PyObject *name = nullptr, *value = nullptr;
    Py_ssize_t at = 0;
    while (next_item(pairs, at, name, value)) {
      if (!use(name, value)) {
        return false;
      }
    }
    return true;
  }
  if (!PyList_CheckExact(pairs)) {
    return false;
  }
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(pairs); ++i) {
    PyObject* pair = PyList_GET_ITEM(pairs, i);
    if (!PyTuple_CheckExact(pair) || PyTuple_GET_SIZE(pair) != 2 ||
        !use(PyTuple_GET_ITEM(pair, 0), PyTuple_GET_ITEM(pair, 1))) {
      return false;
    }
  }
  return true;
}

bool contains(std::span<const Header> fields, std::string_view name) noexcept {
  return std::any_of(fields.begin(), fields.end(),
                     [name](const Header& field) { return equals_ignoring_case(field.name, name); });
}

// Appends the defaults whose names are not among `fields` yet.
void add_missing(std::vector<Header>& fields, const std::vector<std::pair<std::string, std::string>>& defaults) {
  const std::size_t given = fields.size();
  for (const auto& [name, value] : defaults) {
    if (!contains(std::span(fields).first(given), name)) {
      fields.push_back({name, value});
    }
  }
}

bool read_params(PyObject* given, std::vector<QueryParameter>& params) {
  return each_pair(given, [&](PyObject* name, PyObject* value) {
    std::string_view name_text, value_text;
    if (!view_text(name, name_text)) {
      return false;
    }
    if (PyLong_CheckExact(value)) {
      const long long number = PyLong_AsLongLong(value);
      if (number == -1 && PyErr_Occurred() != nullptr) {
        PyErr_Clear();
        return false;
      }
      params.emplace_back(name_text, std::to_string(number));
      return true;
    }
    if (!view_text(value, value_text)) {
      return false;
    }
    params.emplace_back(name_text, value_text);
    return true;
  });
}

// Methods for which aiohttp names a content type even without a body.
bool expects_body(std::string_view method) noexcept { return method == "POST" || method == "PUT" || method == "PATCH"; }

// Methods for which aiohttp sends no Content-Length without a body.
bool only_reads(std::string_view method) noexcept {
  return method == "GET" || method == "HEAD" || method == "OPTIONS" || method == "TRACE";
}

}  // namespace

bool view_text(PyObject* object, std::string_view& text) {
  if (!PyUnicode_Check(object)) {
    return false;
  }
  Py_ssize_t size = 0;
  const char* characters = PyUnicode_AsUTF8AndSize(object, &size);
  if (characters == nullptr) {
    PyErr_Clear();
    return false;
  }
  text = {characters, static_cast<std::size_t>(size)};
  return true;
}

Built build_request(HttpPeer& peer, std::string_view method, PyObject* path, const RequestArguments& arguments,
                    net::HttpRequest& request, std::string& target) {
  std::string_view path_text;
  if (!view_text(path, path_text)) {
    return Built::unusual;
  }
  request.head_method = method == "HEAD";
  request.upload = arguments.upload;
  const bool plain = arguments.is_plain();
  if (const PlainRequests::Entry* known = plain ? peer.plain_requests().find(method, path_text) : nullptr) {
    request.bytes = known->bytes;
    target = known->target;
    return Built::ready;
  }
  std::vector<QueryParameter> params;
  std::vector<Header> fields;
  fields.reserve(16);
  std::string_view query;
  const bool has_query = arguments.params != nullptr && view_text(arguments.params, query);
  if (!has_query && !read_params(arguments.params, params)) {
    return Built::unusual;
  }
  const bool readable = each_pair(arguments.headers, [&](PyObject* name, PyObject* value) {
    Header field;
    if (!view_text(name, field.name) || !view_text(value, field.value)) {
      return false;
    }
    fields.push_back(field);
    return true;
  });
  if (!readable) {
    return Built::unusual;
  }
  request.idempotent = request.idempotent || (arguments.key_allows_resend && contains(fields, "idempotency-key"));
  if (arguments.add_peer_headers) {
    add_missing(fields, peer.defaults().headers);
  }
  const std::string_view body = arguments.body;
  if ((arguments.body_type != nullptr || expects_body(method)) && !contains(fields, "content-type")) {
    fields.push_back(
        {"Content-Type", arguments.body_type != nullptr ? arguments.body_type : "application/octet-stream"});
  }
  add_missing(fields, peer.default_fields());
  const net::HttpProxy* const proxy = peer.settings().target.forwarding_proxy();
  if (proxy != nullptr && !proxy->authorization.empty()) {
    std::erase_if(fields, [](const Header& field) { return equals_ignoring_case(field.name, "proxy-authorization"); });
    fields.push_back({"Proxy-Authorization", proxy->authorization});
  }
  auto quoted = arguments.redirected ? Result<std::string>(std::string(path_text))
                : has_query          ? wire::http::request_target(peer.url(), path_text, query)
                                     : wire::http::request_target(peer.url(), path_text, params);
  if (!quoted) {
    raise(quoted.error());
    return Built::failed;
  }
  target = std::move(quoted).value();
  const bool framed = !body.empty() || !only_reads(method);
  const Framing framing = arguments.upload ? (arguments.length < 0 ? Framing::chunked : Framing::length)
                          : framed         ? Framing::length
                                           : Framing::none;
  const std::uint64_t length =
      arguments.upload ? static_cast<std::uint64_t>(std::max<std::int64_t>(arguments.length, 0)) : body.size();
  request.bytes.reserve(512);
  const std::string_view origin = proxy != nullptr ? peer.origin_text() : std::string_view();
  if (auto head = wire::http::append_request_head(request.bytes, method, target, peer.url().host_header, fields,
                                                  framing, length, origin);
      !head) {
    raise(head.error());
    return Built::failed;
  }
  request.body = body;
  if (plain) {
    peer.plain_requests().keep({std::string(method), std::string(path_text), request.bytes, target});
  }
  return Built::ready;
}

}  // namespace peercore::bindings
