#include "routing/http_service.hpp"

#include "routing/by_name.hpp"

namespace peercore::bindings {
namespace {

// Attributes of the service, of its `_PooledAgent` and of the pool, and keywords of a request.
struct Names {
  PyObject *send_message, *peers, *get, *pooled, *pool, *path, *register_agent;
  PyObject *address, *peer_id, *config, *was_used;
  PyObject *pools, *post_json;
  PyObject *read_response, *timeout, *headers;
} names_{};

PyObject* own_send_message_ = nullptr;

// `table.get(key)`, for a table that is null with a Python error set or any mapping. Null with a Python error set.
Ref look_up(const Ref& table, PyObject* key) noexcept {
  if (!table || !PyDict_CheckExact(table.get())) [[unlikely]] {
    return table ? call_by_name(table.get(), names_.get, key) : Ref();
  }
  PyObject* const found = PyDict_GetItemWithError(table.get(), key);
  return Ref::share(found != nullptr || PyErr_Occurred() != nullptr ? found : Py_None);
}

// An address in the service's `peers` wins over the registry's. Null with a Python error set.
Ref address_of(PyObject* service, PyObject* agent_id, PyObject* endpoint) noexcept {
  Ref configured = look_up(attribute(service, names_.peers), agent_id);
  const int is_configured = configured ? PyObject_IsTrue(configured.get()) : -1;
  return is_configured < 0 ? Ref() : is_configured == 1 ? std::move(configured) : Ref::share(endpoint);
}

// Whether a `_PooledAgent` is a peer of the pool at this address. The pool forgets its peers when it is stopped, and
// may be used again afterwards. It may leave a Python error set.
bool is_pooled_at(PyObject* agent, PyObject* pool, PyObject* address) noexcept {
  const Ref pooled_at = attribute(agent, names_.address);
  if (!pooled_at || PyObject_RichCompareBool(pooled_at.get(), address, Py_EQ) != 1) {
    return false;
  }
  const Ref peer_id = attribute(agent, names_.peer_id);
  const Ref config = peer_id ? look_up(attribute(pool, names_.pools), peer_id.get()) : Ref();
  return config && config.get() != Py_None && config.get() == attribute(agent, names_.config).get();
}

// The id under which the pool knows an agent. Null with a Python error set.
Ref peer_id_of(PyObject* service, PyObject* pool, PyObject* agent_id, PyObject* endpoint) noexcept {
  const Ref address = address_of(service, agent_id, endpoint);
  Ref agent = address ? look_up(attribute(service, names_.pooled), agent_id) : Ref();
  if (agent && (agent.get() == Py_None || !is_pooled_at(agent.get(), pool, address.get()))) [[unlikely]] {
    agent = PyErr_Occurred() == nullptr ? call_by_name(service, names_.register_agent, agent_id, address.get()) : Ref();
  }
  const bool is_marked = agent && PyObject_SetAttr(agent.get(), names_.was_used, Py_True) == 0;
  return is_marked ? attribute(agent.get(), names_.peer_id) : Ref();
}

// Those that differ from the pool's defaults, or None. Null with a Python error set.
Ref request_keywords(const JobOptions& options) noexcept {
  if (options.read_response == Py_True && options.timeout == Py_Ellipsis && options.headers == Py_None) [[likely]] {
    return Ref::share(Py_None);
  }
  Ref keywords = Ref::steal(PyDict_New());
  const auto add = [&](PyObject* name, PyObject* value, PyObject* fallback) {
    return value == fallback || PyDict_SetItem(keywords.get(), name, value) == 0;
  };
  const bool is_whole = keywords && add(names_.read_response, options.read_response, Py_True) &&
                        add(names_.timeout, options.timeout, Py_Ellipsis) &&
                        add(names_.headers, options.headers, Py_None);
  return is_whole ? std::move(keywords) : Ref();
}

PyObject* post_job_function(PyObject* /*module*/, PyObject* const* arguments, Py_ssize_t count) {
  const auto [service, agent_id, endpoint, payload, path, read_response, timeout, headers] =
      unpack<8>(arguments, count);
  return check_count("post_job", count, 8, 8)
             ? post_job(service, agent_id, endpoint, payload, {path, read_response, timeout, headers}).release()
             : nullptr;
}

PyObject* returns_replies_function(PyObject* /*module*/, PyObject* service) {
  return PyBool_FromLong(returns_replies(service) ? 1 : 0);
}

PyObject* bind(PyObject* /*module*/, PyObject* send_message) {
  Py_XSETREF(own_send_message_, Py_NewRef(send_message));
  Py_RETURN_NONE;
}

// _core.pyi describes them.
PyMethodDef functions[] = {{"post_job", method(post_job_function), METH_FASTCALL, nullptr},
                           {"returns_replies", returns_replies_function, METH_O, nullptr},
                           {"_bind_http_service", bind, METH_O, nullptr},
                           {nullptr, nullptr, 0, nullptr}};

}  // namespace

bool returns_replies(PyObject* service) noexcept {
  const Ref bound = attribute_or_none(service, names_.send_message);
  PyErr_Clear();  // Python's path raises it again
  return bound && PyMethod_Check(bound.get()) && PyMethod_GET_FUNCTION(bound.get()) == own_send_message_ &&
         PyMethod_GET_SELF(bound.get()) == service;
}

Ref post_job(PyObject* service, PyObject* agent_id, PyObject* endpoint, PyObject* payload,
             const JobOptions& options) noexcept {
  const Ref pool = attribute(service, names_.pool);
  const Ref peer_id = pool ? peer_id_of(service, pool.get(), agent_id, endpoint) : Ref();
  const Ref keywords = peer_id ? request_keywords(options) : Ref();
  if (!keywords) {
    return {};
  }
  const Ref path = options.path != Py_None ? Ref::share(options.path) : attribute(service, names_.path);
  return path ? call_by_name(pool.get(), names_.post_json, peer_id.get(), payload, path.get(), keywords.get()) : Ref();
}

bool register_http_service(PyObject* module) {
  const auto intern = PyUnicode_InternFromString;
  names_ = {.send_message = intern("send_message"),
            .peers = intern("peers"),
            .get = intern("get"),
            .pooled = intern("_pooled"),
            .pool = intern("_pool"),
            .path = intern("_path"),
            .register_agent = intern("_register"),
            .address = intern("address"),
            .peer_id = intern("peer_id"),
            .config = intern("config"),
            .was_used = intern("was_used"),
            .pools = intern("_pools"),
            .post_json = intern("_post_json"),
            .read_response = intern("read_response"),
            .timeout = intern("timeout"),
            .headers = intern("headers")};
  return PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
