// Between `ServiceInfo` objects and the entries of registry.json, for those of the usual form. Python does the others,
// and names what is wrong with them.
#include <algorithm>
#include <array>
#include <optional>
#include <string>

#include "base/datetime.hpp"
#include "base/dict_items.hpp"
#include "base/errors.hpp"
#include "base/gil.hpp"
#include "base/registration.hpp"
#include "registry/agent_index.hpp"

namespace peercore::bindings {
namespace {

enum class Field { text, texts, time, text_or_none };
constexpr std::array<std::pair<const char*, Field>, 7> kFields{{{"entity_id", Field::text},
                                                                {"entity_name", Field::text},
                                                                {"endpoint", Field::text_or_none},
                                                                {"capabilities", Field::texts},
                                                                {"registered_at", Field::time},
                                                                {"last_heartbeat", Field::time},
                                                                {"solana_address", Field::text_or_none}}};
std::array<PyObject*, kFields.size()> field_names_{};
PyTypeObject* agent_class_ = nullptr;

Ref time_of_text(PyObject* value) {
  const std::string_view text = PyUnicode_CheckExact(value) && PyUnicode_IS_COMPACT_ASCII(value) ? ascii_of(value) : "";
  const bool is_usual = (text.size() == 25 || text.size() == 32) && text[10] == 'T' && text.ends_with("+00:00");
  const auto time = is_usual ? parse_iso(text) : std::nullopt;
  return Ref::steal(time ? make_datetime(*time) : nullptr);
}

Ref text_of_time(PyObject* value) {
  ZonedTime time;
  if (!is_datetime(value) || !has_plain_zone(value) || !has_fixed_offset(value) ||
      read_datetime(value, time) != TimeRefusal::none) {
    return {};
  }
  std::array<char, kMaxIsoBytes> text{};
  return Ref::steal(PyUnicode_FromStringAndSize(text.data(), static_cast<Py_ssize_t>(write_iso(time, text.data()))));
}

Ref copy_of_texts(PyObject* value) {
  Ref copy = Ref::steal(PyList_CheckExact(value) ? PyList_GetSlice(value, 0, PY_SSIZE_T_MAX) : nullptr);
  const auto is_text = [](PyObject* item) { return PyUnicode_CheckExact(item); };
  PyObject** const items = copy ? PySequence_Fast_ITEMS(copy.get()) : nullptr;
  return copy && std::all_of(items, items + PyList_GET_SIZE(copy.get()), is_text) ? std::move(copy) : Ref();
}

// Converts each field of `from` and gives it to `put`. False for an unusual value, or with a Python error set.
template <class Put>
bool convert(PyObject* from, Ref (*convert_time)(PyObject*), Put put) {
  if (!PyDict_CheckExact(from) || PyDict_GET_SIZE(from) != std::ssize(kFields)) {
    return false;
  }
  std::array<Ref, kFields.size()> values;  // owned, since a collection may run code that changes `from`
  std::ranges::transform(items_named(from, field_names_), values.begin(), Ref::share);
  for (std::size_t i = 0; i < kFields.size() && values[i]; ++i) {
    PyObject* const value = values[i].get();
    const Field field = kFields[i].second;
    if (field == Field::time || field == Field::texts) {
      values[i] = field == Field::time ? convert_time(value) : copy_of_texts(value);
    } else if (!PyUnicode_CheckExact(value) && (field == Field::text || value != Py_None)) {
      return false;
    }
    if (!values[i] || put(field_names_[i], values[i].get()) < 0) {
      return false;
    }
  }
  return std::ranges::all_of(values, [](const Ref& value) { return static_cast<bool>(value); });
}

PyObject* none_unless_raised() { return PyErr_Occurred() != nullptr ? nullptr : Py_NewRef(Py_None); }

PyObject* agents_of_entries(PyObject* /*module*/, PyObject* entries) {
  Ref agents = Ref::steal(PyDict_New());
  const Ref no_arguments = Ref::steal(PyTuple_New(0));
  if (!agents || !no_arguments || agent_class_ == nullptr || !PyList_CheckExact(entries)) {
    return none_unless_raised();
  }
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(entries); ++i) {
    const Ref entry = Ref::share(PyList_GET_ITEM(entries, i));
    const Ref agent = Ref::steal(PyBaseObject_Type.tp_new(agent_class_, no_arguments.get(), nullptr));
    const auto put = [&](PyObject* name, PyObject* value) {
      const bool failed = name == field_names_[0] && PyDict_SetItem(agents.get(), value, agent.get()) < 0;
      return failed ? -1 : PyObject_GenericSetAttr(agent.get(), name, value);
    };
    if (!agent || !convert(entry.get(), time_of_text, put) || PyDict_GET_SIZE(agents.get()) != i + 1) {
      return none_unless_raised();
    }
  }
  return agents.release();
}

PyObject* entry_of_agent(PyObject* /*module*/, PyObject* agent) {
  const Ref fields = Ref::steal(Py_TYPE(agent) == agent_class_ ? PyObject_GenericGetDict(agent, nullptr) : nullptr);
  Ref entry = Ref::steal(fields ? new_presized_dict(kFields.size()) : nullptr);
  const auto put = [&](PyObject* name, PyObject* value) { return PyDict_SetItem(entry.get(), name, value); };
  return entry && convert(fields.get(), text_of_time, put) ? entry.release() : none_unless_raised();
}

// json.dumps takes its slow encoder as soon as it is asked to indent.
std::string indented(std::string_view text) {
  // A large save comes here in slices, and lets other threads run meanwhile. A small one would only lose its turn.
  constexpr std::size_t kLargeBytes = 65'536;
  std::optional<ReleasedGil> released;
  if (text.size() >= kLargeBytes) {
    released.emplace();
  }
  std::string out;
  out.reserve(text.size() * 3 / 2);
  std::size_t depth = 0;
  const auto new_line = [&] { out.append(1, '\n').append(2 * depth, ' '); };
  for (std::size_t at = 0; at < text.size(); ++at) {
    const char next = text[at];
    if (next == '"') {
      const std::size_t start = at++;
      for (; at < text.size() && text[at] != '"'; at += text[at] == '\\' ? 2U : 1U) {
      }
      out += text.substr(start, at + 1 - start);
    } else if (const std::string_view two = text.substr(at, 2); two == "[]" || two == "{}") {
      out += two;
      ++at;
    } else if (next == ']' || next == '}') {
      depth -= depth > 0 ? 1 : 0;
      new_line();
      out += next;
    } else if (next == ':') {
      out += ": ";
    } else {
      out += next;
      depth += next == '[' || next == '{' ? 1 : 0;
      if (next == '[' || next == '{' || next == ',') {
        new_line();
      }
    }
  }
  return out;
}

PyObject* indented_json(PyObject* /*module*/, PyObject* compact) {
  char* bytes = nullptr;
  Py_ssize_t size = 0;
  if (PyBytes_AsStringAndSize(compact, &bytes, &size) < 0) {
    return nullptr;
  }
  const std::string out = indented({bytes, static_cast<std::size_t>(size)});
  return PyBytes_FromStringAndSize(out.data(), std::ssize(out));
}

PyObject* set_agent_class(PyObject* /*module*/, PyObject* type) {
  if (!PyType_Check(type)) {
    return PyErr_Format(PyExc_TypeError, "expected a class, got %R", type);
  }
  const Ref is_alive = Ref::steal(PyObject_GetAttrString(type, "is_alive"));
  if (!is_alive || !AgentIndex::prepare(is_alive.get())) {
    return nullptr;
  }
  agent_class_ = reinterpret_cast<PyTypeObject*>(Py_NewRef(type));
  Py_RETURN_NONE;
}

}  // namespace

bool register_agent_records(PyObject* module) {
  static PyMethodDef functions[] = {{"set_agent_class", set_agent_class, METH_O, nullptr},
                                    {"agents_of_entries", agents_of_entries, METH_O, nullptr},
                                    {"entry_of_agent", entry_of_agent, METH_O, nullptr},
                                    {"indented_json", Guarded<indented_json>::call, METH_O, nullptr},
                                    {nullptr, nullptr, 0, nullptr}};
  for (std::size_t i = 0; i < kFields.size(); ++i) {
    field_names_[i] = PyUnicode_InternFromString(kFields[i].first);
    if (field_names_[i] == nullptr) {
      return false;
    }
  }
  return PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
