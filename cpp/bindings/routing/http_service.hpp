// How `peercore.routing.http_service.HttpPeerService` posts a job. Python registers its agents, and judges failures.
#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// The keywords of `MessageRouter.call` that concern the request, borrowed. Python's `RequestOptions` has the same.
struct JobOptions {
  PyObject* path;           ///< a str, or None for the service's
  PyObject* read_response;  ///< a bool
  PyObject* timeout;        ///< Ellipsis for the agent's
  PyObject* headers;        ///< or None
};

/// Whether `service` is an HttpPeerService whose `send_message` is not overridden, so that `post_job` may replace that.
[[nodiscard]] bool returns_replies(PyObject* service) noexcept;

/// Returns an awaitable that POSTs `payload` to an agent, and gives the reply. Null with a Python error set.
[[nodiscard]] Ref post_job(PyObject* service, PyObject* agent_id, PyObject* endpoint, PyObject* payload,
                           const JobOptions& options) noexcept;

[[nodiscard]] bool register_http_service(PyObject* module);

}  // namespace peercore::bindings
