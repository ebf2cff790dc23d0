// peercore._core.HttpPeer.
#include "base/python_api.hpp"
// Needs Python's own header before it.
#include <structmember.h>

#include <cstddef>
#include <utility>

#include "base/bindings.hpp"
#include "base/errors.hpp"
#include "peercore/wire/http/request_writer.hpp"
#include "peercore/wire/http/target.hpp"
#include "pool/http_exchange.hpp"
#include "pool/http_pool.hpp"
#include "pool/http_settings.hpp"
#include "pool/pool_counters.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

PyTypeObject* type_ = nullptr;

PyObject* peer_new(PyTypeObject* type, PyObject* /*args*/, PyObject* /*kwargs*/) {
  PyObject* object = type->tp_alloc(type, 0);
  if (object != nullptr) {
    as_peer(object)->peer = new std::shared_ptr<HttpPeer>();
  }
  return object;
}

int peer_init(PyObject* object, PyObject* args, PyObject* kwargs) {
  try {
    HttpPeerObject* self = as_peer(object);
    const py::dict given = py::reinterpret_borrow<py::dict>(kwargs);
    PyObject* url = nullptr;
    if (PyArg_ParseTuple(args, "U:HttpPeer", &url) == 0) {
      return -1;
    }
    *self->peer = make_http_peer(py::handle(url).cast<std::string>(), given);
    self->owner = py::object(given["owner"]).release().ptr();
    self->config = py::object(given["config"]).release().ptr();
    self->breaker = py::object(given["breaker"]).release().ptr();
    self->metrics = py::object(given["metrics"]).release().ptr();
    self->raise_for_status = given["raise_for_status"].cast<bool>();
    self->step_directly = given["step_directly"].cast<bool>();
    self->receive_spin = Seconds{given["receive_spin"].cast<double>()};
    return 0;
  } catch (py::error_already_set& error) {
    error.restore();
  } catch (const std::exception& error) {
    PyErr_SetString(PyExc_TypeError, error.what());
  }
  return -1;
}

HttpPeer& native(PyObject* object) noexcept { return **as_peer(object)->peer; }

// ---- methods

bool optional_seconds(PyObject* value, double& seconds) {
  seconds = value == Py_None ? 0.0 : PyFloat_AsDouble(value);
  return PyErr_Occurred() == nullptr;
}

std::optional<Seconds> bound(double seconds) { return seconds > 0.0 ? std::optional(Seconds{seconds}) : std::nullopt; }

// Throws for what is no lease.
void take_lease(Exchange& exchange, PyObject* lease) {
  if (lease != Py_None) {
    exchange.http().lease = py::handle(lease).cast<net::HttpLease*>();
    exchange.lease = Ref::share(lease);
  }
}

PyObject* peer_connect(PyObject* object, PyObject* args) {
  PyObject *lease = nullptr, *timeout = nullptr;
  double seconds = 0.0;
  if (PyArg_ParseTuple(args, "OO:connect", &lease, &timeout) == 0 || !optional_seconds(timeout, seconds)) {
    return nullptr;
  }
  net::HttpRequest request;
  request.only_connect = true;
  Ref made = Ref::steal(new_exchange(*as_peer(object)->peer, std::move(request), {}, seconds, 0.0));
  if (made) {
    take_lease(exchange_of(made.get()), lease);
  }
  return made.release();
}

PyObject* peer_reserve(PyObject* object, PyObject* args) {
  double connect_s = 0.0, total_s = 0.0;
  if (PyArg_ParseTuple(args, "dd:reserve", &connect_s, &total_s) == 0) {
    return nullptr;
  }
  net::HttpRequest request;
  request.placeholder = request.streaming = true;
  return new_exchange(*as_peer(object)->peer, std::move(request), {}, connect_s, total_s);
}

PyObject* peer_exchange(PyObject* object, PyObject* args, PyObject* kwargs) {
  static const char* keywords[] = {"method",          "path",          "params",    "headers",      "body",
                                   "length",          "upload",        "streaming", "idempotent",   "decode",
                                   "connect_timeout", "total_timeout", "lease",     "dial_timeout", "read_timeout",
                                   "redirected",      nullptr};
  PyObject *method = nullptr, *path = nullptr, *params = nullptr, *headers = nullptr, *length = nullptr;
  PyObject *connect_timeout = nullptr, *total_timeout = nullptr, *body = nullptr, *lease = Py_None;
  int upload = 0, streaming = 0, idempotent = 0, decode = 0, redirected = 0;
  double dial_s = 0.0, read_s = 0.0;
  if (PyArg_ParseTupleAndKeywords(args, kwargs, "UU$OOSOppppOOOddp:exchange", const_cast<char**>(keywords), &method,
                                  &path, &params, &headers, &body, &length, &upload, &streaming, &idempotent, &decode,
                                  &connect_timeout, &total_timeout, &lease, &dial_s, &read_s, &redirected) == 0) {
    return nullptr;
  }
  RequestArguments arguments;
  arguments.params = params;
  arguments.headers = headers;
  arguments.body = {PyBytes_AS_STRING(body), static_cast<std::size_t>(PyBytes_GET_SIZE(body))};
  arguments.has_body = !arguments.body.empty();
  arguments.upload = upload != 0;
  arguments.redirected = redirected != 0;
  arguments.length = length == Py_None ? -1 : PyLong_AsLongLong(length);
  double connect_s = 0.0, total_s = 0.0;
  if (PyErr_Occurred() != nullptr || !optional_seconds(connect_timeout, connect_s) ||
      !optional_seconds(total_timeout, total_s)) {
    return nullptr;
  }
  net::HttpRequest request;
  request.streaming = streaming != 0;
  request.idempotent = idempotent != 0;
  request.decode = decode != 0;
  std::string target;
  const char* name = PyUnicode_AsUTF8(method);
  const Built built =
      name == nullptr ? Built::failed : build_request(native(object), name, path, arguments, request, target);
  if (built == Built::unusual) {
    PyErr_SetString(PyExc_ValueError, "paths, parameters and header fields must be valid Unicode text");
  }
  if (built != Built::ready) {
    return nullptr;
  }
  PyObject* made = new_exchange(*as_peer(object)->peer, std::move(request), std::move(target), connect_s, total_s);
  if (made != nullptr) {
    exchange_of(made).body = Ref::share(body);
    exchange_of(made).http().deadlines.dial_timeout = bound(dial_s);
    exchange_of(made).http().deadlines.read_timeout = bound(read_s);
    take_lease(exchange_of(made), lease);
    if (arguments.upload && arguments.length < 0) {
      exchange_of(made).set_chunked();
    }
  }
  return made;
}

// (url or None when it is the same origin, target, the location's userinfo)
PyObject* peer_redirect(PyObject* object, PyObject* args) {
  const char *target = nullptr, *location = nullptr;
  Py_ssize_t target_size = 0, location_size = 0;
  if (PyArg_ParseTuple(args, "s#s#:redirect", &target, &target_size, &location, &location_size) == 0) {
    return nullptr;
  }
  const wire::http::Url& from = native(object).url();
  const auto to = wire::http::resolve_redirect(from, {target, static_cast<std::size_t>(target_size)},
                                               {location, static_cast<std::size_t>(location_size)});
  if (!to) {
    return raise(to.error());
  }
  const wire::http::Url& url = to.value().url;
  if (url.same_origin(from)) {
    return Py_BuildValue("(Oss)", Py_None, to.value().target.c_str(), url.userinfo.c_str());
  }
  return Py_BuildValue("(sss)", origin_text(url).c_str(), to.value().target.c_str(), url.userinfo.c_str());
}

PyObject* peer_counters(PyObject* object, PyObject* /*unused*/) {
  HttpPeer& peer = native(object);
  const Ref connections = Ref::steal(connection_counters(peer.totals()));
  const Ref latency = connections ? Ref::steal(latency_counters(peer.latency())) : Ref();
  return latency ? Py_BuildValue("{sOsO}", "connections", connections.get(), "latency", latency.get()) : nullptr;
}

PyObject* peer_retire(PyObject* object, PyObject* /*unused*/) {
  native(object).retire();
  Py_RETURN_NONE;
}

PyObject* peer_close(PyObject* object, PyObject* /*unused*/) {
  native(object).close();
  Py_RETURN_NONE;
}

PyObject* get_origin(PyObject* object, void* /*unused*/) {
  return PyUnicode_FromString(origin_text(native(object).url()).c_str());
}
PyObject* get_secure(PyObject* object, void* /*unused*/) {
  return PyBool_FromLong(native(object).url().secure() ? 1 : 0);
}
PyObject* get_connections(PyObject* object, void* /*unused*/) {
  std::size_t sum = 0;
  native(object).each_origin([&](const net::HttpOrigin& origin) { sum += origin.slots().connections(); });
  return PyLong_FromSize_t(sum);
}

// ---- life

int peer_traverse(PyObject* object, visitproc visit, void* arg) {
  HttpPeerObject* self = as_peer(object);
  Py_VISIT(self->owner);
  Py_VISIT(self->config);
  Py_VISIT(self->breaker);
  Py_VISIT(self->metrics);
  Py_VISIT(Py_TYPE(object));
  return 0;
}

int peer_clear(PyObject* object) {
  HttpPeerObject* self = as_peer(object);
  Py_CLEAR(self->owner);
  Py_CLEAR(self->config);
  Py_CLEAR(self->breaker);
  Py_CLEAR(self->metrics);
  return 0;
}

void peer_dealloc(PyObject* object) {
  PyObject_GC_UnTrack(object);
  if (as_peer(object)->weak_references != nullptr) {
    PyObject_ClearWeakRefs(object);
  }
  static_cast<void>(peer_clear(object));
  if (const std::shared_ptr<HttpPeer>& peer = *as_peer(object)->peer; peer != nullptr) {
    peer->close();  // nobody is left who could use its connections
  }
  delete as_peer(object)->peer;
  PyTypeObject* type = Py_TYPE(object);
  type->tp_free(object);
  Py_DECREF(type);
}

PyMethodDef methods[] = {
    {"exchange", method(Guarded<peer_exchange>::call), METH_VARARGS | METH_KEYWORDS,
     "exchange(method, path, *, params, headers, body, length, upload, streaming, idempotent, decode, connect_timeout, "
     "total_timeout, lease, dial_timeout, read_timeout, redirected) -> HttpExchange: one request, not sent yet."},
    {"connect", method(Guarded<peer_connect>::call), METH_VARARGS,
     "connect(lease, connect_timeout) -> HttpExchange: done as soon as the lease has a connection."},
    {"reserve", method(Guarded<peer_reserve>::call), METH_VARARGS,
     "reserve(connect_timeout, total_timeout) -> HttpExchange: holds one of max_connections until it is cancelled."},
    {"redirect", method(Guarded<peer_redirect>::call), METH_VARARGS,
     "redirect(target, location) -> (url or None for the same origin, target, userinfo)"},
    {"counters", method(Guarded<peer_counters>::call), METH_NOARGS,
     "counters() -> dict: `connections` and `latency` of peercore.pool.pool_metrics.SupportsSnapshot."},
    {"retire", peer_retire, METH_NOARGS, "retire(): no connection that exists now is used again."},
    {"close", peer_close, METH_NOARGS, "close(): end every connection; requests under way fail."},
    {nullptr, nullptr, 0, nullptr}};

PyGetSetDef getters[] = {{"origin", get_origin, nullptr, "str: the URL without its path.", nullptr},
                         {"secure", get_secure, nullptr, "bool: whether TLS is used.", nullptr},
                         {"connections", get_connections, nullptr, "int: connections open now, on all loops.", nullptr},
                         {nullptr, nullptr, nullptr, nullptr, nullptr}};

PyMemberDef members[] = {
    {"__weaklistoffset__", T_PYSSIZET, offsetof(HttpPeerObject, weak_references), READONLY, nullptr},
    {"ignores_cookies", T_BOOL, offsetof(HttpPeerObject, ignores_cookies), 0, "Set-Cookie needs no look from Python."},
    {"has_cookies", T_BOOL, offsetof(HttpPeerObject, has_cookies), 0, "Every request needs a look from Python."},
    {"owner", T_OBJECT, offsetof(HttpPeerObject, owner), READONLY, "The peercore.pool.peer.Peer."},
    {nullptr, 0, 0, 0, nullptr}};

PyType_Slot slots[] = {{Py_tp_new, slot(peer_new)},
                       {Py_tp_init, slot(peer_init)},
                       {Py_tp_dealloc, slot(peer_dealloc)},
                       {Py_tp_traverse, slot(peer_traverse)},
                       {Py_tp_clear, slot(peer_clear)},
                       {Py_tp_methods, methods},
                       {Py_tp_getset, getters},
                       {Py_tp_members, members},
                       {0, nullptr}};

PyType_Spec spec = {"peercore._core.HttpPeer", sizeof(HttpPeerObject), 0, Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
                    slots};

}  // namespace

PyTypeObject* http_peer_type() noexcept { return type_; }

void register_http_peer(py::module_& module) {
  type_ = reinterpret_cast<PyTypeObject*>(PyType_FromSpec(&spec));
  if (type_ == nullptr) {
    throw py::error_already_set();
  }
  py::class_<net::HttpLease>(module, "HttpLease", "One connection for several requests, one after the other.")
      .def(py::init<>())
      .def("end", &net::HttpLease::end, "Give the connection back.");
  module.add_object("HttpPeer", py::reinterpret_borrow<py::object>(reinterpret_cast<PyObject*>(type_)));
}

}  // namespace peercore::bindings
