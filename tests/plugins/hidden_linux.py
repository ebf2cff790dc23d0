"""Hides Linux from peercore's Python code, so that the POSIX build runs here as it would on macOS.

peercore's own frames get an error for a name that typeshed says macOS lacks, for /proc, /sys and /dev/shm, for abstract
sockets and for Linux's interface ioctls. The standard library, other packages and the tests keep all of them.
Each attempt is also written to a file, because the code may swallow the error. `stat` and `readlink` are not seen,
since Python does not audit them.

tests/conftest.py enables this whenever the POSIX build is loaded. For any other program:

    python tests/plugins/hidden_linux.py COMMAND...

Child processes are covered by a .pth file in the Python environment, which does nothing without `VARIABLE`.
They import this module as they start, so it imports little.
"""

from __future__ import annotations

import errno
import os
import sys
from types import FrameType, ModuleType

VARIABLE = "HIDDEN_LINUX"
"""Names a directory with two files: the hidden `names`, and the `violations` so far."""

MODULES = ("errno", "fcntl", "mmap", "os", "resource", "select", "signal", "socket", "time")

COUNTERPARTS = {
    "socket.TCP_KEEPIDLE",  # TCP_KEEPALIVE
    "socket.TCP_USER_TIMEOUT",  # TCP_RXT_CONNDROPTIME
}
"""What only `peercore.base.platform` may use, in the other branch of a line that uses the macOS name beside it."""

_FOLDERS = ("/proc/", "/sys/", "/dev/shm/")
_SIMULATED_DISKS = ("/dev/shm/sim-", "/proc/self/cwd")  # state directories that the simulator gives to its members
_INTERFACE_IOCTLS = range(0x8900, 0x8A00)  # SIOCGIFADDR and its relatives
_PATH_EVENTS = {"open", "os.listdir", "os.scandir", "os.mkdir", "sqlite3.connect"}
_SOCKET_EVENTS = {"socket.bind", "socket.connect", "socket.sendto"}
_EVENTS = frozenset({*_PATH_EVENTS, *_SOCKET_EVENTS, "fcntl.ioctl"})
# These modules only pass on their caller's path or address.
_FORWARDERS = {"asyncio", "codecs", "contextlib", "glob", "os", "pathlib", "shutil", "socket", "tempfile"}

_violations = ""  # the file's path, once this process hides Linux


def _module_of(frame: FrameType) -> str:
    """Return the name of a frame's module, also if it runs as ``__main__``."""
    return getattr(frame.f_globals.get("__spec__"), "name", "")


def _record(frame: FrameType, what: str) -> str:
    violation = f"{frame.f_code.co_filename}:{frame.f_lineno} uses {what}, which macOS lacks"
    with open(_violations, "a", encoding="utf-8", errors="backslashreplace") as file:
        file.write(f"{violation}\n")
    return violation


def _hidden_attribute(module: ModuleType, name: str) -> property:
    """Return a property for the module's class, which takes precedence over the module's own attribute."""
    dotted, attributes = f"{module.__name__}.{name}", vars(module)

    def get(_: ModuleType) -> object:
        frame = sys._getframe(1)
        user = f"{_module_of(frame)}."
        is_counterpart = dotted in COUNTERPARTS and user.startswith("peercore.base.platform.")
        if user.startswith("peercore.") and not is_counterpart:
            raise AttributeError(_record(frame, dotted))
        if name not in attributes:  # gevent and tests delete some
            raise AttributeError(name)
        return attributes[name]

    return property(get, lambda _, value: attributes.__setitem__(name, value), lambda _: attributes.pop(name))


def _linux_only_target(event: str, arguments: tuple[object, ...]) -> str | None:
    """Describe what an audited call is aimed at, if only Linux has it."""
    if event == "fcntl.ioctl":
        return f"the ioctl {arguments[1]:#x}" if arguments[1] in _INTERFACE_IOCTLS else None
    target = arguments[1 if event in _SOCKET_EVENTS else 0]
    if not isinstance(target, str | bytes | os.PathLike):
        return None
    path = os.fsdecode(target)
    if event in _SOCKET_EVENTS and path[:1] in ("", "\0"):  # Linux gives an abstract name to an empty one
        return f"the abstract socket {path!r}"
    return path if f"{path}/".startswith(_FOLDERS) and not path.startswith(_SIMULATED_DISKS) else None


def _audit(event: str, arguments: tuple[object, ...]) -> None:
    if event in _EVENTS and (target := _linux_only_target(event, arguments)):
        frame = sys._getframe().f_back
        while frame is not None and _module_of(frame).partition(".")[0] in _FORWARDERS:
            frame = frame.f_back
        if frame is not None and _module_of(frame).partition(".")[0] == "peercore":
            raise FileNotFoundError(errno.ENOENT, _record(frame, target))


def hide() -> None:
    """Hide Linux in this process, and from now on write violations to the directory in `VARIABLE`."""
    global _violations
    folder = os.environ[VARIABLE]
    if not os.path.isdir(folder):  # a process may outlive its run of the tests
        return
    is_hidden, _violations = bool(_violations), os.path.join(folder, "violations")
    if is_hidden:
        return
    with open(os.path.join(folder, "names"), encoding="utf-8") as lines:
        for module_name, *names in map(str.split, lines):
            module = __import__(module_name)
            properties = {name: _hidden_attribute(module, name) for name in names if name in vars(module)}
            module.__class__ = type("module", (ModuleType,), properties)
    sys.addaudithook(_audit)


def missing_on_macos(module: str) -> set[str]:
    """Return the names that mypy's copy of typeshed gives a module on Linux but not on macOS."""
    import ast
    from importlib.util import find_spec
    from pathlib import Path
    from types import SimpleNamespace

    def names_in(body: list[ast.stmt], platform: str) -> set[str]:
        system = SimpleNamespace(platform=platform, version_info=sys.version_info)
        names = set()
        for node in body:
            match node:
                case ast.If():
                    is_true = eval(ast.unparse(node.test), {"sys": system})
                    names |= names_in(node.body if is_true else node.orelse, platform)
                case ast.ImportFrom():
                    names |= {each.asname for each in node.names if each.asname}
                case ast.FunctionDef(name=name) | ast.ClassDef(name=name):
                    names.add(name)
                case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                    names.add(name)
        return names

    stubs = Path(find_spec("mypy").origin).with_name("typeshed") / "stdlib"
    stub = stubs / module / "__init__.pyi" if (stubs / module).is_dir() else stubs / f"{module}.pyi"
    body = ast.parse(stub.read_text(encoding="utf-8")).body
    return names_in(body, "linux") - names_in(body, "darwin")


def prepare(folder: str) -> None:
    """Fill an empty directory, and hide Linux in the Python processes that this one starts from now on."""
    import sysconfig
    from pathlib import Path

    lines = [" ".join([module, *sorted(missing_on_macos(module))]) for module in MODULES]
    Path(folder, "names").write_text("\n".join(lines), encoding="utf-8")
    Path(folder, "violations").touch()
    # Loaded by path, because a test's program must not find the tests' other modules.
    loader = f"__import__('_frozen_importlib_external').SourceFileLoader('hidden_linux', {os.path.abspath(__file__)!r})"
    load = f"m = sys.modules.setdefault('hidden_linux', type(sys)('hidden_linux')); {loader}.exec_module(m); m.hide()"
    line = f"import os, sys; {VARIABLE!r} in os.environ and 'hidden_linux' not in sys.modules and exec({load!r})\n"
    hook = Path(sysconfig.get_path("purelib"), "hidden-linux.pth")
    if not hook.exists() or hook.read_text(encoding="utf-8") != line:
        draft = hook.with_suffix(f".{os.getpid()}")  # other workers may be starting programs
        draft.write_text(line, encoding="utf-8")
        draft.replace(hook)
    os.environ[VARIABLE] = folder


def take_violations(folder: str) -> str:
    """Return the distinct violations since the last call, one on each line."""
    with open(os.path.join(folder, "violations"), "r+", encoding="utf-8") as file:
        if lines := file.readlines():
            file.truncate(0)
    return "".join(dict.fromkeys(lines))


def main(command: list[str]) -> int:
    """Run a command with Linux hidden. Return its exit code, or 1 after a violation."""
    import subprocess
    import tempfile

    with tempfile.TemporaryDirectory(prefix="hidden-linux-") as folder:
        prepare(folder)
        code = subprocess.call(command)
        violations = take_violations(folder)
    sys.stderr.write(violations)
    return code or int(bool(violations))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
