#include "base/gil.hpp"

#include <unistd.h>
#include <unwind.h>

// A daemon thread that asks for the GIL during interpreter shutdown never gets it. From CPython 3.14 on it hangs there.
// Older versions end it by unwinding its stack, which would run destructors that drop references without the GIL, and
// abort the process at the first `noexcept` function. So before 3.14 we make such a thread hang too, whether native
// code asked for the GIL or Python code that native code called.
//
// The unwinder asks the "personality" of each C++ function on the stack what there is to clean up. The linker puts the
// function below in place of the compiler's own (--wrap in CMakeLists.txt); exceptions are left to that.

#if PY_VERSION_HEX < 0x030E0000
extern "C" {

// NOLINTBEGIN(bugprone-reserved-identifier,readability-identifier-naming): the linker's names
_Unwind_Reason_Code __real___gxx_personality_v0(int version, _Unwind_Action actions, _Unwind_Exception_Class kind,
                                                _Unwind_Exception* exception, _Unwind_Context* context);

_Unwind_Reason_Code __wrap___gxx_personality_v0(int version, _Unwind_Action actions, _Unwind_Exception_Class kind,
                                                _Unwind_Exception* exception, _Unwind_Context* context) {
  if ((actions & _UA_FORCE_UNWIND) != 0) {
    for (;;) {
      ::pause();
    }
  }
  return __real___gxx_personality_v0(version, actions, kind, exception, context);
}
// NOLINTEND(bugprone-reserved-identifier,readability-identifier-naming)

}  // extern "C"
#endif
