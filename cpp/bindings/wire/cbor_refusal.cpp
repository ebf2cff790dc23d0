#include "wire/cbor_refusal.hpp"

#include <algorithm>

namespace peercore::bindings {
namespace {

constexpr std::size_t kMaxSteps = 12;
constexpr Py_ssize_t kKey = -1;

// Without a call of Python code: only what has a repr of its own.
bool is_plain(PyObject* key) noexcept {
  return PyUnicode_CheckExact(key) || PyLong_CheckExact(key) || PyFloat_CheckExact(key) || PyBytes_CheckExact(key) ||
         PyBool_Check(key) || key == Py_None;
}

}  // namespace

bool CborRefusal::wrong_type(PyObject* value) {
  wrong_type_ = true;
  return because("an object of type " + std::string(Py_TYPE(value)->tp_name) + " cannot be encoded");
}

bool CborRefusal::because(std::string reason) {
  reason_ = std::move(reason);
  return false;
}

bool CborRefusal::too_deep(std::size_t levels) {
  too_deep_ = true;
  return because("nested deeper than " + std::to_string(levels) + " levels");
}

bool CborRefusal::inside(PyObject* container, Py_ssize_t index) {
  steps_.push_back({container, nullptr, index});
  return false;
}

bool CborRefusal::inside(PyObject* dict, PyObject* key) {
  steps_.push_back({dict, key, 0});
  return false;
}

bool CborRefusal::inside_key(PyObject* dict) { return inside(dict, kKey); }

std::string CborRefusal::text_of(const Step& step) {
  if (step.key == nullptr) {
    return step.index == kKey ? ".keys()" : "[" + std::to_string(step.index) + "]";
  }
  // A long key is truncated.
  const Ref text = Ref::steal(is_plain(step.key) ? PyUnicode_FromFormat("[%.60R]", step.key) : nullptr);
  const char* const bytes = text ? PyUnicode_AsUTF8(text.get()) : nullptr;
  if (bytes == nullptr) {
    PyErr_Clear();
    return "[" + std::string(Py_TYPE(step.key)->tp_name) + "]";
  }
  return bytes;
}

// Steps from the outside to the first container that is on the way twice; all of them when there is none.
std::size_t CborRefusal::steps_to_itself() const noexcept {
  const auto same = [](const Step& outer) {
    return [&](const Step& step) { return step.container == outer.container; };
  };
  const auto found = std::find_if(steps_.rbegin(), steps_.rend(), [&](const Step& outer) {
    return std::count_if(steps_.begin(), steps_.end(), same(outer)) > 1;
  });
  return static_cast<std::size_t>(found - steps_.rbegin());
}

void CborRefusal::raise(std::string_view name) const {
  if (PyErr_Occurred() != nullptr) {
    return;
  }
  std::size_t count = steps_.size();
  std::string reason = reason_;
  if (too_deep_ && steps_to_itself() < count) {
    count = steps_to_itself();
    reason = "the " + std::string(Py_TYPE(steps_[steps_.size() - 1 - count].container)->tp_name) + " contains itself";
  }
  std::string message(name);
  for (std::size_t i = 0; i < std::min(count, kMaxSteps); ++i) {
    message += text_of(steps_[steps_.size() - 1 - i]);
  }
  message += count > kMaxSteps ? "…: " : ": ";
  PyErr_SetString(wrong_type_ ? PyExc_TypeError : PyExc_ValueError, (message + reason).c_str());
}

}  // namespace peercore::bindings
