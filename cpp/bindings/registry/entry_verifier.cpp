#include "registry/entry_verifier.hpp"

#include <array>

#include "base/errors.hpp"
#include "base/gil.hpp"
#include "base/registration.hpp"
#include "peercore/crypto/base64.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/random.hpp"
#include "registry/entry_fields.hpp"

namespace peercore::bindings {
namespace {

using crypto::SignatureScheme;

PyTypeObject* type_ = nullptr;

// `ValidationResult` and the values of its fields for each verdict; set once, when its module is imported.
struct Results {
  PyTypeObject* type = nullptr;
  std::array<PyObject*, 3> names{};
  PyObject* outcomes = nullptr;
  PyObject* nothing = nullptr;  ///< an empty tuple
};
Results results_;

// A dataclass of three fields without a call of its `__init__`, which takes as long as the rest of a known answer.
PyObject* result_of(Verdict verdict) {
  Ref result = Ref::steal(results_.type->tp_new(results_.type, results_.nothing, nullptr));
  PyObject* outcome = PyTuple_GET_ITEM(results_.outcomes, static_cast<Py_ssize_t>(verdict));
  for (std::size_t i = 0; result && i < results_.names.size(); ++i) {
    if (PyObject_GenericSetAttr(result.get(), results_.names[i],
                                PyTuple_GET_ITEM(outcome, static_cast<Py_ssize_t>(i))) < 0) {
      return nullptr;
    }
  }
  return result.release();
}

struct EntryVerifierObject {
  PyObject_HEAD
  std::shared_ptr<VerifierState> state;
};

VerifierState& state(PyObject* object) noexcept { return *reinterpret_cast<EntryVerifierObject*>(object)->state; }

using Examined = std::optional<std::pair<Verdict, Question>>;

Examined known(Verdict verdict) { return std::pair(verdict, Question{}); }

// An entry that cannot be read is the sender's fault and has a verdict; running out of memory or Ctrl-C is neither.
Examined unreadable() {
  if (PyErr_ExceptionMatches(PyExc_Exception) == 0 || PyErr_ExceptionMatches(PyExc_MemoryError) != 0) {
    return std::nullopt;
  }
  PyErr_Clear();
  return known(Verdict::malformed);
}

// 1 or 0, or -1 with a Python error set. No set or an empty one trusts every key.
int is_trusted(PyObject* trusted, EntryFields& fields) {
  const int restricted = trusted != Py_None ? PyObject_IsTrue(trusted) : 0;
  if (restricted < 1) {
    return restricted < 0 ? -1 : 1;
  }
  PyObject* public_key = fields.public_key_object();
  return public_key != nullptr ? PySequence_Contains(trusted, public_key) : -1;
}

Examined look_up(VerifierState& state, const EntryFields& fields, Seconds now) {
  if (!check_size(fields.entry())) {
    return known(Verdict::malformed);
  }
  const KeyView key =
      state.cache.key_of(write_content(fields.entry(), fields.signature(), state.scheme, state.scratch));
  if (const std::optional<bool> valid = state.cache.find(key, now)) {
    ++state.hits;
    return known(*valid ? Verdict::known_valid : Verdict::known_invalid);
  }
  Result<std::string> message = signed_message(fields.entry(), state.scheme);
  if (!message) {
    return known(Verdict::ambiguous);
  }
  Question question;
  if (!crypto::base64_decode(fields.signature(), question.signature) ||
      !crypto::base64_decode(fields.public_key(), question.public_key)) {
    return known(Verdict::invalid);
  }
  question.message = std::move(message).value();
  question.content = key.text;
  question.content_hash = key.hash;
  return std::pair(Verdict::unverified, std::move(question));
}

// ---- methods

PyObject* validate(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  Seconds now{0.0};
  if (count != 3) {
    PyErr_SetString(PyExc_TypeError, "validate() takes an entry, the trusted keys and the time");
    return nullptr;
  }
  if (!to_seconds(args[2], now)) {
    return nullptr;
  }
  const std::shared_ptr<VerifierState> kept = *state_of(object);  // Python code may run below, and drop the object
  Examined found = examine(*kept, args[0], args[1], now);
  if (!found) {
    return nullptr;
  }
  auto& [verdict, question] = *found;
  if (verdict == Verdict::unverified) {
    const ReleasedGil released;
    verdict = question.ask(*kept, now) ? Verdict::valid : Verdict::invalid;
  }
  return result_of(verdict);
}

PyObject* message(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  if (count != 2 || !PyUnicode_Check(args[1])) {
    PyErr_SetString(PyExc_TypeError, "message() takes an entry and the text of the public key");
    return nullptr;
  }
  EntryFields fields;
  Py_ssize_t size = 0;
  const char* public_key = PyUnicode_AsUTF8AndSize(args[1], &size);
  const SignatureScheme scheme = state(object).scheme;
  if (public_key == nullptr || !fields.read(args[0], scheme)) {
    return nullptr;
  }
  crypto::SignedEntry entry = fields.entry();
  entry.public_key = {public_key, static_cast<std::size_t>(size)};
  if (const Result<void> fits = check_size(entry); !fits) {
    return raise(fits.error());
  }
  const Result<std::string> made = signed_message(entry, scheme);
  return made ? PyBytes_FromStringAndSize(made.value().data(), static_cast<Py_ssize_t>(made.value().size()))
              : raise(made.error());
}

PyObject* clear(PyObject* object, PyObject* /*unused*/) {
  state(object).cache.clear();
  Py_RETURN_NONE;
}

PyObject* get_size(PyObject* object, void* /*unused*/) { return PyLong_FromSize_t(state(object).cache.size()); }
PyObject* get_bytes(PyObject* object, void* /*unused*/) {
  return PyLong_FromSize_t(state(object).cache.memory_bytes());
}
PyObject* get_validations(PyObject* object, void* /*unused*/) { return PyLong_FromLongLong(state(object).validations); }
PyObject* get_hits(PyObject* object, void* /*unused*/) { return PyLong_FromLongLong(state(object).hits); }

// ---- life

PyObject* make(PyTypeObject* type, PyObject* args, PyObject* kwargs) {
  static const char* keywords[] = {"v2", "max_entries", "max_bytes", "ttl_s", nullptr};
  int v2 = 0;
  Py_ssize_t max_entries = 0, max_bytes = 0;
  double ttl_s = 0.0;
  if (PyArg_ParseTupleAndKeywords(args, kwargs, "pnnd:EntryVerifier", const_cast<char**>(keywords), &v2, &max_entries,
                                  &max_bytes, &ttl_s) == 0) {
    return nullptr;
  }
  const Result<crypto::HashKey> key = crypto::random_hash_key();
  if (!key) {
    return raise(key.error());
  }
  const auto at_least_zero = [](Py_ssize_t number) { return static_cast<std::size_t>(number > 0 ? number : 0); };
  auto made = std::make_shared<VerifierState>(
      v2 != 0 ? SignatureScheme::v2 : SignatureScheme::v1, key.value(),
      crypto::VerifiedCache::Config{at_least_zero(max_entries), at_least_zero(max_bytes), Seconds(ttl_s)});
  PyObject* object = type->tp_alloc(type, 0);
  if (object != nullptr) {
    new (&reinterpret_cast<EntryVerifierObject*>(object)->state) std::shared_ptr<VerifierState>(std::move(made));
  }
  return object;
}

void dealloc(PyObject* object) {
  reinterpret_cast<EntryVerifierObject*>(object)->state.~shared_ptr();
  PyTypeObject* type = Py_TYPE(object);
  type->tp_free(object);
  Py_DECREF(type);
}

PyMethodDef methods[] = {
    {"validate", method(Guarded<validate>::call), METH_FASTCALL, "validate(entry, trusted, now): a ValidationResult."},
    {"message", method(Guarded<message>::call), METH_FASTCALL,
     "message(entry, public_key): the bytes that are signed."},
    {"clear", method(Guarded<clear>::call), METH_NOARGS, "Forget every answer."},
    {nullptr, nullptr, 0, nullptr}};

PyGetSetDef getters[] = {{"cache_size", get_size, nullptr, "int: answers kept.", nullptr},
                         {"memory_bytes", get_bytes, nullptr, "int: bytes that they take.", nullptr},
                         {"validations", get_validations, nullptr, "int: entries looked at.", nullptr},
                         {"hits", get_hits, nullptr, "int: those whose answer was known.", nullptr},
                         {nullptr, nullptr, nullptr, nullptr, nullptr}};

PyType_Slot slots[] = {{Py_tp_new, slot(Guarded<make>::call)},
                       {Py_tp_dealloc, slot(dealloc)},
                       {Py_tp_methods, methods},
                       {Py_tp_getset, getters},
                       {0, nullptr}};

PyType_Spec spec = {"peercore._core.EntryVerifier", sizeof(EntryVerifierObject), 0, Py_TPFLAGS_DEFAULT, slots};

PyObject* bind(PyObject* /*module*/, PyObject* args) {
  PyObject *type = nullptr, *fields = nullptr, *outcomes = nullptr;
  if (PyArg_ParseTuple(args, "O!O!O!:_bind_validation", &PyType_Type, &type, &PyTuple_Type, &fields, &PyTuple_Type,
                       &outcomes) == 0) {
    return nullptr;
  }
  for (std::size_t i = 0; i < results_.names.size(); ++i) {
    results_.names[i] = Py_NewRef(PyTuple_GET_ITEM(fields, static_cast<Py_ssize_t>(i)));
  }
  results_.nothing = PyTuple_New(0);
  results_.outcomes = Py_NewRef(outcomes);
  results_.type = reinterpret_cast<PyTypeObject*>(Py_NewRef(type));
  Py_RETURN_NONE;
}

PyMethodDef functions[] = {{"_bind_validation", bind, METH_VARARGS,
                            "Called once, with ValidationResult, its fields' names and their values by verdict."},
                           {nullptr, nullptr, 0, nullptr}};

Ref verdict_names() {
  Ref names = Ref::steal(PyTuple_New(std::ssize(kVerdictNames)));
  for (Py_ssize_t i = 0; names && i < std::ssize(kVerdictNames); ++i) {
    PyObject* name = PyUnicode_InternFromString(kVerdictNames[i]);
    if (name == nullptr) {
      return {};
    }
    PyTuple_SET_ITEM(names.get(), i, name);
  }
  return names;
}

}  // namespace

bool Question::ask(VerifierState& state, Seconds now) const {
  const KeyView key{content, content_hash};
  if (const std::optional<bool> known = state.cache.find(key, now)) {
    return *known;  // the same entry earlier in a batch, or in another thread
  }
  const bool valid = crypto::verify({crypto::view_of(public_key), message, crypto::view_of(signature)});
  state.cache.store(key, valid, now);
  return valid;
}

std::optional<std::pair<Verdict, Question>> examine(VerifierState& state, PyObject* entry, PyObject* trusted,
                                                    Seconds now) {
  ++state.validations;
  EntryFields fields;
  if (!fields.read_signature(entry, state.scheme)) {
    return unreadable();
  }
  if (fields.signature().empty() || fields.public_key().empty()) {
    return known(fields.signature().empty() ? Verdict::no_signature : Verdict::no_public_key);
  }
  const int accepted = is_trusted(trusted, fields);
  if (accepted < 1) {
    return accepted == 0 ? known(Verdict::untrusted) : std::nullopt;
  }
  return fields.read(entry, state.scheme) ? look_up(state, fields, now) : unreadable();
}

bool to_seconds(PyObject* now, Seconds& out) {
  if (now == Py_None) {
    out = SystemClock::coarse_monotonic();
    return true;
  }
  out = Seconds(PyFloat_AsDouble(now));
  return out.count() != -1.0 || PyErr_Occurred() == nullptr;
}

const std::shared_ptr<VerifierState>* state_of(PyObject* object) {
  if (!Py_IS_TYPE(object, type_)) {
    PyErr_Format(PyExc_TypeError, "an EntryVerifier is needed, not %.200s", Py_TYPE(object)->tp_name);
    return nullptr;
  }
  return &reinterpret_cast<EntryVerifierObject*>(object)->state;
}

bool register_entry_verifier(PyObject* module) {
  const Ref names = verdict_names();
  return names && EntryFields::prepare() && add_type(module, spec, type_) &&
         PyModule_AddObjectRef(module, "ENTRY_VERDICTS", names.get()) == 0 &&
         PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
