"""``python -m peercore run``: runs an unmodified program with the overlay installed, just as ``python`` would.

The arguments are parsed by hand, because the command must work without typer, and everything after the program's name
belongs to the program. `runpy` is not used either. It removes its ``__main__`` module when the code returns, while the
program's threads and atexit handlers still need it.
"""

from __future__ import annotations

import builtins
import importlib.util
import io
import os
import pkgutil
import sys
import traceback
from collections.abc import Sequence
from importlib.machinery import BuiltinImporter, ModuleSpec, SourceFileLoader, SourcelessFileLoader
from types import CodeType, ModuleType
from typing import Any, NamedTuple
lazy import shutil

import peercore
from peercore.base.paths import user_path
from peercore.overlay import children

HELP = """\
Usage: peercore run [OPTIONS] (-m MODULE | -c CODE | SCRIPT) [ARGS]...

Run a Python program with its v1.2 services replaced by peercore's, including in
its Python subprocesses. Arguments after MODULE, CODE or SCRIPT are passed to
the program unchanged. To run a command such as uvicorn, use -m uvicorn.

Options:
  --module NAME   Replace only this service. Can be repeated. "all" selects
                  every service except message_queue and peer_messaging, which
                  are opt-in because they patch the application's peer_service.
                  Default: the PEERCORE_MODULES environment variable if set,
                  otherwise "all".
  --no-bare       Replace only qualified imports such as services.rate_limiter,
                  not top-level imports such as rate_limiter.
  --compat v1.2   Keep v1.2's defaults where peercore's differ. Default: the
                  PEERCORE_COMPAT environment variable.
  --limiter-store URL
                  Store rate limiter buckets in shared memory (shm://NAME) or
                  Redis (redis://HOST). Applies to limiters without an explicit
                  store. Default: the PEERCORE_LIMITER_STORE environment
                  variable.
  --queue-url URL Store offline queues in PostgreSQL, at a URL such as
                  postgresql://HOST/DATABASE. Applies to queues that use the
                  default path. Default: the PEERCORE_QUEUE_URL environment
                  variable.
  --metrics [HOST:]PORT
                  Serve /metrics and /health at this address. Metrics cover all
                  of the program's peercore objects, aggregated across worker
                  processes. The host defaults to 127.0.0.1.
  -m MODULE       Run a module or a package, like python -m.
  -c CODE         Run this Python code, like python -c.
  --help          Show this message and exit.

Returns the program's exit code, or 2 for a usage error.

Examples:
  peercore run --compat v1.2 -m uvicorn services.api_server:app
  peercore run --module rate_limiter run_agent.py --port 9000
  peercore run --module all --module peer_messaging run_agent.py
  peercore run run_agent.py
  peercore run --limiter-store shm://api run_agent.py
  peercore run -m pytest tests/
"""

_PROGRAM_FAILED = 1
_USAGE_ERROR = 2  # also what python returns for a script it cannot open

_URL_OPTIONS = {"--limiter-store": "PEERCORE_LIMITER_STORE", "--queue-url": "PEERCORE_QUEUE_URL"}
"""option -> the variable that carries it to the program and its workers."""


class UsageError(Exception):
    """The arguments make no sense; the text says which one."""


class Command(NamedTuple):
    """What to run and how."""

    kind: str  # "module", "code", "script" or "help"
    program: str
    args: list[str]
    modules: tuple[str, ...]  # empty: not given
    bare: bool | None  # None: not given
    compat: str | None = None  # None: not given
    variables: tuple[tuple[str, str], ...] = ()  # for the program's environment
    metrics: str | None = None


class Program(NamedTuple):
    """Code to run as ``__main__`` and the attributes that module gets."""

    code: CodeType
    spec: ModuleSpec | None = None
    loader: Any = None
    file: str | None = None


def main(args: Sequence[str]) -> int:
    """Run the program that `args` (what follows ``run``) describe; return 0, or raise what the program raises."""
    try:
        command = parse(args)
        if command.kind == "help":
            print(HELP, end="")
            return 0
        _install(command)
    except (UsageError, ValueError, ImportError, peercore.OverlayError) as error:
        print(f"peercore run: {error}\nTry: peercore run --help", file=sys.stderr)
        return _USAGE_ERROR
    except NotImplementedError as error:  # NotPorted, whose import would load the core for every program
        print(f"peercore run: {error}", file=sys.stderr)
        return _USAGE_ERROR
    prepare = {"module": _prepare_module, "code": _prepare_code, "script": _prepare_script}[command.kind]
    try:
        program = prepare(command)
    except (SyntaxError, ValueError) as error:  # as python prints it, without this package's frames
        print(*traceback.format_exception_only(error), sep="", end="", file=sys.stderr)
        return _PROGRAM_FAILED
    exec(program.code, _new_main(program).__dict__)
    return 0


def parse(args: Sequence[str]) -> Command:
    """Split `args` into our options, the program and its arguments. Raises UsageError and ValueError."""
    modules: list[str] = []
    bare: bool | None = None
    compat: str | None = None
    variables: tuple[tuple[str, str], ...] = ()
    metrics: str | None = None
    rest = list(args)
    while rest:
        word = rest.pop(0)
        if word in ("--help", "-h"):
            return Command("help", "", [], (), None)
        if word == "--no-bare":
            bare = False
        elif word == "--module" or word.startswith("--module="):
            modules += _names(_value(word, "--module", rest))
        elif word == "--compat" or word.startswith("--compat="):
            compat = _value(word, "--compat", rest)
        elif word == "--metrics" or word.startswith("--metrics="):
            metrics = _value(word, "--metrics", rest)
        elif (option := word.partition("=")[0]) in _URL_OPTIONS:
            variables += (_url_variable(option, _value(word, option, rest)),)
        elif word[:2] in ("-m", "-c"):
            kind = "module" if word[1] == "m" else "code"
            return Command(kind, _value(word, word[:2], rest), rest, tuple(modules), bare, compat, variables, metrics)
        elif word == "--" and rest:
            script = user_path("SCRIPT", rest[0])
            return Command("script", script, rest[1:], tuple(modules), bare, compat, variables, metrics)
        elif word.startswith("-"):
            hint = "" if word.startswith("--") else ": Python interpreter options go before -m peercore"
            raise UsageError(f"unknown option {option}{hint}")
        else:
            return Command("script", user_path("SCRIPT", word), rest, tuple(modules), bare, compat, variables, metrics)
    raise UsageError("no program given: -m MODULE, -c CODE or SCRIPT")


def _value(word: str, option: str, rest: list[str]) -> str:
    """Return an option's value, which is either attached to `word` or popped from `rest`."""
    if word != option:
        return word[len(option) :].removeprefix("=" if option.startswith("--") else "")
    if not rest:
        raise UsageError(f"option {option} needs a value")
    return rest.pop(0)


def _url_variable(option: str, url: str) -> tuple[str, str]:
    """Return the environment variable for a URL option. Validate it now, since the program may use it much later."""
    try:
        if option == "--limiter-store":
            from peercore.ratelimit.stores import store_url

            store_url(url)
        else:
            from peercore.postgres.libpq import EXAMPLE
            from peercore.queue.location import server_url

            if "://" not in url or server_url(url) is None:
                raise ValueError(f"this is not a URL; write {EXAMPLE}")
    except ValueError as error:
        raise UsageError(f"option {option}: {error}") from None
    return _URL_OPTIONS[option], url


def _names(text: str) -> list[str]:
    names = [name.strip() for name in text.split(",") if name.strip()]
    if not names:
        raise UsageError("option --module needs a value")
    return names


def _install(command: Command) -> None:
    """Install the overlay in this process, and export the settings so that child processes do the same."""
    asked_modules, asked_bare = children.choice() or ((), True)
    modules = command.modules or asked_modules
    bare = asked_bare if command.bare is None else command.bare
    compat = children.chosen_compat() if command.compat is None else command.compat
    os.environ.update(command.variables)
    peercore.uninstall()  # an outer `run` may have installed other settings
    peercore.install(*modules, bare=bare, compat=compat)
    children.export(modules, bare, search_path=_own_search_path(), compat=compat)
    if command.metrics is not None:
        from peercore.cli.run_metrics import start_collector

        start_collector(command.metrics)


def _own_search_path() -> list[str]:
    # If this process found peercore only through sys.path[0], its children need that directory too.
    root = os.path.dirname(os.path.dirname(os.path.abspath(peercore.__file__)))
    return [root] if sys.path[:1] == [root] and root not in sys.path[1:] else []


def _new_main(program: Program) -> ModuleType:
    module = ModuleType("__main__")
    namespace: dict[str, Any] = {
        "__builtins__": builtins,
        "__spec__": program.spec,
        "__loader__": program.loader,
        "__package__": None if program.spec is None else program.spec.parent,
    }
    if program.file is not None:
        namespace["__file__"] = program.file
    module.__dict__.update(namespace)
    sys.modules["__main__"] = module
    return module


def _set_search_path(first: str, always: bool = False) -> None:
    """Put the program's own folder where python put ours. With -P and -I there is none, unless `always`."""
    if not sys.flags.safe_path:
        sys.path[0] = first
    elif always:
        sys.path.insert(0, first)


def _prepare_code(command: Command) -> Program:
    _set_search_path("")
    sys.argv[:] = ["-c", *command.args]
    return Program(compile(command.program, "<string>", "exec", dont_inherit=True), loader=BuiltinImporter)


def _prepare_script(command: Command) -> Program:
    script = command.program
    sys.argv[:] = [script, *command.args]
    path = os.path.join(os.getcwd(), script)  # absolute but not normalised, as python has it
    importer: Any = pkgutil.get_importer(path)
    if importer is not None:  # a folder or a zip file with a __main__ module
        _set_search_path(path, always=True)
        spec = importer.find_spec("__main__")
        if spec is None:
            raise SystemExit(f"{sys.executable}: can't find '__main__' module in {path!r}")
        return _load(spec)
    _set_search_path(os.path.dirname(os.path.realpath(path)))
    if path.endswith(".pyc"):
        sourceless = SourcelessFileLoader("__main__", path)
        return Program(_checked(sourceless.get_code("__main__"), path), loader=sourceless, file=path)
    # SourceFileLoader.get_code would leave a .pyc of the script behind.
    code = compile(_read(path, script), path, "exec", dont_inherit=True)
    return Program(code, loader=SourceFileLoader("__main__", path), file=path)


def _read(path: str, script: str) -> bytes:
    try:
        with io.open_code(path) as file:
            return file.read()
    except OSError as error:
        print(f"{sys.executable}: can't open file {path!r}: [Errno {error.errno}] {error.strerror}", file=sys.stderr)
        if isinstance(error, FileNotFoundError):
            _suggest_module_option(script)
        raise SystemExit(_USAGE_ERROR) from None


def _suggest_module_option(script: str) -> None:
    """Suggest ``-m`` if a missing script is really a module or a command, as in ``peercore run uvicorn``."""
    # Dotted names are skipped, because looking one up would run its parent package.
    is_module = script.isidentifier() and script != "__main__" and importlib.util.find_spec(script) is not None
    if is_module:
        print(f"peercore run: to run the {script} module, use -m {script}", file=sys.stderr)
    elif shutil.which(script):
        print(f"peercore run: {script} is a command; pass -m MODULE or the path of a Python script", file=sys.stderr)


def _prepare_module(command: Command) -> Program:
    _set_search_path(os.getcwd())
    sys.argv[:] = ["-m", *command.args]  # what python shows while it looks for the module
    program = _load(_find_main(command.program))
    sys.argv[0] = program.file or command.program
    return program


def _find_main(name: str) -> ModuleSpec:
    """Find module `name`, or ``name.__main__`` for a package. Ends the process if there is none."""
    if name.startswith("."):
        raise SystemExit(f"{sys.executable}: -m takes an absolute module name, not {name!r}; omit -m to run a script")
    try:
        spec = importlib.util.find_spec(name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{name}.".startswith(f"{error.name}."):
            raise
        spec = None
    if spec is None:
        package, _, last = name.rpartition(".")
        reason = f"; {package!r} is a package and cannot be directly executed" if last == "__main__" else ""
        raise SystemExit(f"{sys.executable}: No module named {name}{reason}")
    return spec if spec.submodule_search_locations is None else _find_main(f"{name}.__main__")


def _load(spec: ModuleSpec) -> Program:
    get_code = getattr(spec.loader, "get_code", None)
    code = None if get_code is None else get_code(spec.name)
    return Program(_checked(code, spec.name), spec, spec.loader, spec.origin)


def _checked(code: CodeType | None, name: str) -> CodeType:
    if code is None:
        raise SystemExit(f"{sys.executable}: No code object available for {name}")
    return code
