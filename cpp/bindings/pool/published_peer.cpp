#include "pool/published_peer.hpp"

#include <cstddef>

#include "base/registration.hpp"

namespace peercore::bindings {
namespace {

PyObject* new_published_peer(PyTypeObject* type, PyObject* args, PyObject* kwargs) {
  static const char* keywords[] = {"native",      "peer",      "registration",        "config", "breaker", "metrics",
                                   "base_target", "has_query", "may_have_no_attempt", nullptr};
  PublishedPeer given{};
  int has_query = 0, may_have_no_attempt = 0;
  if (PyArg_ParseTupleAndKeywords(args, kwargs, "$OOOOOOOpp:PublishedPeer", const_cast<char**>(keywords), &given.native,
                                  &given.peer, &given.registration, &given.config, &given.breaker, &given.metrics,
                                  &given.base_target, &has_query, &may_have_no_attempt) == 0) {
    return nullptr;
  }
  const std::shared_ptr<HttpPeer>& http = peer_of(given.native);
  PyObject* const object = type->tp_alloc(type, 0);
  if (object == nullptr) {
    return nullptr;
  }
  PublishedPeer& self = *published_peer_of(object);
  const auto from = given.references(), to = self.references();
  for (std::size_t i = 0; i < to.size(); ++i) {
    *to[i] = Py_NewRef(*from[i]);
  }
  self.has_query = has_query != 0;
  self.may_have_no_attempt = may_have_no_attempt != 0;
  self.http = &http;
  return object;
}

PyMemberDef published_members[] = {{"peer", T_OBJECT, offsetof(PublishedPeer, peer), READONLY, nullptr},
                                   {"registration", T_OBJECT, offsetof(PublishedPeer, registration), READONLY, nullptr},
                                   {"metrics", T_OBJECT, offsetof(PublishedPeer, metrics), READONLY, nullptr}};

}  // namespace

PublishedPeer* published_peer_of(PyObject* object) noexcept {
  return Py_IS_TYPE(object, python_type<PublishedPeer>) ? reinterpret_cast<PublishedPeer*>(object) : nullptr;
}

bool register_published_peer(PyObject* module) {
  return add_type<PublishedPeer>(module, {.name = "peercore._core.PublishedPeer",
                                          .flags = 0,
                                          .create = Guarded<new_published_peer>::call,
                                          .members = published_members});
}

}  // namespace peercore::bindings
