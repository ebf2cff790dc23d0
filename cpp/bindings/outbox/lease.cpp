#include "outbox/lease.hpp"

#include <cstddef>
#include <utility>

#include "base/datetime.hpp"
#include "peercore/queue/timestamp.hpp"
#include "queue/claimed_rows.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

// Tuples of the Python enums' members, in the order of the core's enumerators.
PyObject *phases_ = nullptr, *outcomes_ = nullptr;
PyObject *message_id_ = nullptr, *recipient_id_ = nullptr, *created_at_ = nullptr, *expires_at_ = nullptr;
PyObject *next_retry_at_ = nullptr, *stored_payload_ = nullptr;

std::optional<Seconds> epoch_of_text(const std::optional<std::string>& text) {
  const std::optional<queue::Instant> instant = text ? queue::parse_instant(*text) : std::nullopt;
  return instant ? std::optional<Seconds>(instant->time_since_epoch()) : std::nullopt;
}

// Empty for anything but a datetime with a zone, and the text of a time.
std::optional<Seconds> epoch_of(const py::object& when) {
  if (PyUnicode_Check(when.ptr())) {
    return epoch_of_text(when.cast<std::string>());
  }
  ZonedTime time{};
  const TimeRefusal refusal = is_datetime(when.ptr()) ? read_datetime(when.ptr(), time) : TimeRefusal::no_zone;
  throw_unless(refusal != TimeRefusal::raised);
  return refusal == TimeRefusal::none ? std::optional<Seconds>(std::chrono::microseconds(time.us)) : std::nullopt;
}

outbox::Count stored_bytes_of(py::handle message) {
  PyObject* text = nullptr;
  throw_unless(PyObject_GetOptionalAttr(message.ptr(), stored_payload_, &text) >= 0);
  return text != nullptr ? static_cast<outbox::Count>(py::len(py::reinterpret_steal<py::object>(text))) : 0;
}

py::object allocate_lease(py::handle owner, py::handle recipient_id) {
  auto* const self = new_untracked<LeaseObject>();
  py::object object = steal_or_raise(reinterpret_cast<PyObject*>(self));
  self->owner = owner.inc_ref().ptr();
  self->recipient_id = recipient_id.inc_ref().ptr();
  self->lease = new BoundLease();
  self->lease->object = self;
  PyObject_GC_Track(self);
  return object;
}

// Runs the body of a function of the C API. No C++ exception may pass through the interpreter's frames.
template <class Body>
PyObject* with_python_errors(const Body& body) noexcept {
  try {
    return py::object(body()).release().ptr();
  } catch (py::error_already_set& error) {
    error.restore();
  } catch (const std::exception& error) {
    PyErr_SetString(PyExc_RuntimeError, error.what());
  }
  return nullptr;
}

BoundLease& bound(PyObject* object) noexcept { return *reinterpret_cast<LeaseObject*>(object)->lease; }

PyObject* create_lease(PyTypeObject* /*type*/, PyObject* args, PyObject* /*kwargs*/) {
  PyObject *owner = nullptr, *message = nullptr;
  if (PyArg_ParseTuple(args, "OO:Lease", &owner, &message) == 0) {
    return nullptr;
  }
  return with_python_errors([&] { return new_lease(owner, message); });
}

PyObject* get_message(PyObject* object, void* /*unused*/) {
  return with_python_errors([&] { return message_of(bound(object)); });
}

PyObject* get_until(PyObject* object, void* /*unused*/) { return PyFloat_FromDouble(bound(object).until.count()); }

PyObject* get_phase(PyObject* object, void* /*unused*/) {
  return Py_NewRef(PyTuple_GET_ITEM(phases_, static_cast<Py_ssize_t>(bound(object).phase)));
}

PyObject* get_outcome(PyObject* object, void* /*unused*/) {
  return Py_NewRef(PyTuple_GET_ITEM(outcomes_, static_cast<Py_ssize_t>(bound(object).outcome)));
}

template <bool outbox::Lease::* Flag>
PyObject* get_flag(PyObject* object, void* /*unused*/) {
  return PyBool_FromLong(bound(object).*Flag ? 1 : 0);
}

PyObject* method_end(PyObject* object, PyObject* outcome) {
  return with_python_errors([&] {
    bound(object).outcome = outcome_of(outcome);
    bound(object).phase = outbox::Phase::reporting;
    return py::none();
  });
}

PyMemberDef lease_members[] = {
    {"owner", T_OBJECT, offsetof(LeaseObject, owner), READONLY, "The owner that the store knows the lease by."}};

PyMethodDef lease_methods[] = {
    {"end", method_end, METH_O,
     "end($self, outcome, /)\n--\n\nNote a send's outcome. The lease needs no more renewal."}};

PyGetSetDef lease_getters[] = {
    {"message", get_message, nullptr, "The store's message.", nullptr},
    {"until", get_until, nullptr, "float: when the lease expires.", nullptr},
    {"phase", get_phase, nullptr, "Phase: where the message is.", nullptr},
    {"outcome", get_outcome, nullptr, "Outcome: what `end` was given, or else UNSENT.", nullptr},
    {"lost", get_flag<&outbox::Lease::lost>, nullptr, "bool: it is no longer ours.", nullptr},
    {"recalled", get_flag<&outbox::Lease::recalled>, nullptr, "bool: its send must not start.", nullptr},
    {"suspect", get_flag<&outbox::Lease::suspect>, nullptr, "bool: a worker died with it.", nullptr},
    {"alone", get_flag<&outbox::Lease::alone>, nullptr, "bool: it is blamed if the process dies.", nullptr},
    {"give_up", get_flag<&outbox::Lease::give_up>, nullptr, "bool: too many workers died with it.", nullptr},
    {"batched", get_flag<&outbox::Lease::batched>, nullptr, "bool: a batch records its delivery.", nullptr}};

// Returns the members as a tuple, which lives as long as the process.
PyObject* add_enum(py::module_& module, const char* name, const char* members) {
  const py::object type =
      py::module_::import("enum").attr("Enum")(name, members, py::arg("module") = module.attr("__name__"));
  module.attr(name) = type;
  return py::tuple(type).release().ptr();
}

}  // namespace

py::object new_lease(py::handle owner, py::handle message) {
  py::object object = allocate_lease(owner, message.attr(recipient_id_));
  BoundLease& lease = bound(object.ptr());
  lease.object->message = message.inc_ref().ptr();
  lease.message_id = message_key(message.attr(message_id_));
  lease.generation = {epoch_of(py::getattr(message, created_at_, py::none())), epoch_of(message.attr(expires_at_))};
  lease.is_retry = !py::getattr(message, next_retry_at_, py::none()).is_none();
  lease.bytes = stored_bytes_of(message);
  return object;
}

py::object new_lease(py::handle owner, queue::Message row, py::handle recipient_id, py::handle factory) {
  py::object object = allocate_lease(owner, recipient_id);
  BoundLease& lease = bound(object.ptr());
  lease.object->factory = factory.inc_ref().ptr();
  lease.message_id = row.message_id;
  lease.generation = {epoch_of_text(row.created_at), epoch_of_text(row.expires_at)};
  lease.is_retry = row.next_retry_at.has_value();
  lease.bytes = std::ssize(row.payload);
  lease.row = std::move(row);
  return object;
}

const py::bytes& payload_of(const BoundLease& lease) {
  BoundLease& own = *lease.object->lease;
  if (own.row && !own.row->payload.empty()) {
    own.payload = py::bytes(own.row->payload);
    std::string().swap(own.row->payload);
  }
  return own.payload;
}

py::object message_of(const BoundLease& lease) {
  LeaseObject& object = *lease.object;
  if (object.message == nullptr && lease.row) {
    const py::bytes& payload = payload_of(lease);
    py::object made = message_to_python(*lease.row, py::reinterpret_borrow<py::object>(object.factory));
    made.attr(stored_payload_) = payload;
    if (object.message == nullptr) {  // another thread may have come first
      object.message = made.release().ptr();
    }
  }
  return py::reinterpret_borrow<py::object>(object.message);
}

std::string message_key(py::handle message_id) { return py::str(message_id); }

outbox::Outcome outcome_of(py::handle member) {
  for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(outcomes_); ++i) {
    if (PyTuple_GET_ITEM(outcomes_, i) == member.ptr()) {
      return static_cast<outbox::Outcome>(i);
    }
  }
  throw py::type_error("expected an Outcome");
}

[[gnu::cold]] void register_lease(py::module_& module) {
  phases_ = add_enum(module, "Phase", "WAITING SENDING RECORDING REPORTING RELEASING GONE");
  outcomes_ = add_enum(module, "Outcome", "DONE RETRY LOST UNSENT");
  message_id_ = PyUnicode_InternFromString("message_id");
  recipient_id_ = PyUnicode_InternFromString("recipient_id");
  created_at_ = PyUnicode_InternFromString("created_at");
  expires_at_ = PyUnicode_InternFromString("expires_at");
  next_retry_at_ = PyUnicode_InternFromString("next_retry_at");
  stored_payload_ = PyUnicode_InternFromString("stored_payload");
  throw_unless(add_type<LeaseObject>(module.ptr(), {.name = "peercore._core.Lease",
                                                    .doc = "Lease(owner, message, /)\n--\n\nA claimed message.",
                                                    .flags = 0,
                                                    .create = create_lease,
                                                    .methods = lease_methods,
                                                    .members = lease_members,
                                                    .getters = lease_getters}));
}

}  // namespace peercore::bindings
