"""The one list of the private names of CPython, pybind11 and other libraries that peercore uses.

Nobody promises that these stay. Read the list before you support a new version of their owner.
"""

import ast
import asyncio
import re
import threading
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PACKAGE, BINDINGS = ROOT / "python/peercore", ROOT / "cpp/bindings"

# Each row has files, the names that each of them uses, and the reason.
IN_PYTHON = [
    # asyncio
    (
        "node/runtime.py outbox/outbox.py pool/websocket/link.py ratelimit/redis_client.py ratelimit/token_queue.py "
        "multi_hop/dispatch.py multi_hop/file.py multi_hop/router.py routing/fan_out.py "
        "mesh/tasks/attempt.py outbox/life_cycle.py",
        "_get_running_loop",
        "Returns None where the public function would raise.",
    ),
    ("base/abandoned_tasks.py", "_get_running_loop _set_running_loop", "Keeps a clean-up off the next event loop."),
    ("base/abandoned_tasks.py registry/upkeep.py", "_log_destroy_pending", "Keeps the tasks of a closed loop quiet."),
    ("base/open_files.py", "_sockets", "Lets a server notice that it has no file descriptor left."),
    ("mesh/tasks/child.py", "_ready _scheduled", "Finds the callbacks that a job has left behind."),
    ("mesh/tasks/exits.py", "_context _exception", "Finds the job whose callback or task has raised SystemExit."),
    # The rest of the standard library
    ("__init__.py", "_sqlite3", "Loads Python's SQLite before the extension can load another."),
    ("mesh/tasks/child.py", "_threads_queues", "Tells an executor's threads from others."),
    ("mesh/tasks/children.py", "_args_from_interpreter_flags", "Gives a child our flags, as multiprocessing does."),
    ("mesh/tasks/failure_log.py", "_current_frames", "Shows where a hung task's thread is."),
    ("metrics/worker.py", "_getframe", "Names a component after the line that made it."),
    ("node/gate.py", "_SHUTTING_DOWN", "Nothing public says that the interpreter's exit has begun."),
    ("ratelimit/views.py", "_slotnames", "Copies the slots of a subclass."),
    # Other libraries, and v1.2
    ("agents/a2a_sdk.py", "_check_jsonrpc_response", "Raises the A2A SDK's own errors."),
    ("agents/mcp_sdk.py", "_lowlevel_server _mcp_server", "Reaches the server inside an MCP framework's."),
    ("agents/mcp_transport.py", "_error_metadata", "Reports a failure as the MCP SDK's transports do."),
    ("base/tracing.py", "_TRACER_PROVIDER", "OpenTelemetry's public function searches the environment at each call."),
    ("bench/hop_node.py", "_url_of", "Gives the baseline a URL for each peer."),
    ("overlay/replay.py overlay/replay_check.py", "_nonce_timestamps _seen_nonces", "The graft replaces their scan."),
    # That file also overrides the connector's `_release`, which the scan takes for a name of our own.
    ("pool/aiohttp_session.py", "_factory", "aiohttp has no option for the protocol class of its connections."),
    ("pool/aiohttp_session.py", "_cache", "Nor can a hook change where a redirect leads."),
    ("pool/body.py", "_size _start_position _value", "Copies an aiohttp payload and its `_parts` for each upload."),
    ("postgres/default_files.py", "_dot_postgresql_path", "asyncpg has no option to skip its default TLS files."),
    ("postgres/server.py", "_transport", "Reaches asyncpg's socket."),
    ("ratelimit/redis_pipeline.py", "_sock", "Lets the event loop watch redis-py's socket."),
    ("ratelimit/routes.py", "_match_low_priority", "FastAPI's `frontend` is not among an application's routes."),
    ("transports/brokers/redis.py", "_writer", "Reaches redis-py's transport."),
    (
        "transports/brokers/nats.py",
        "_io_writer _pending_data_size _process_msg",
        "Reaches nats-py's transport and buffer.",
    ),
]
IN_BINDINGS = [
    # CPython. Naming one of its structs counts, because their fields are private.
    (
        "base/cpython_compat.hpp",
        "PyASCIIObject PyLongObject PyStopIterationObject PyThreadState_Get()->context "
        "PyThreadState_Get()->coroutine_origin_tracking_depth PyUnstable_Long_CompactValue PyUnstable_Long_IsCompact "
        "Py_SET_REFCNT _PyDict_NewPresized _PyType_Lookup _Py_NewReference _warn_unawaited_coroutine tp_version_tag",
        "Each function in that file gives its reason.",
    ),
    ("base/coroutine.cpp", "PyCodeObject PyFrameObject PyFrame_New", "Shows debuggers what a Python coroutine would."),
    ("base/gil.hpp", "PyThreadState", "Only keeps the pointer while the GIL is released."),
    ("base/runtime.cpp", "_is_gil_enabled", "Refuses to run without the GIL."),
    (
        "node/node_host.cpp registry/agent_index.cpp registry/entry_table.cpp registry/registry_entry.cpp",
        "Py_REFCNT",
        "Learns whether a caller still holds an object.",
    ),
    # asyncio
    (
        "base/loop_future.cpp",
        "_asyncio_future_blocking _cancel_message _loop _make_cancelled_error _source_traceback",
        "Task, gather and shield expect these of a future.",
    ),
    ("base/wakeups.cpp", "_asyncio", "Recognises the callback that wakes a Task."),
    # pybind11
    ("base/bindings.hpp", "detail::is_holder_constructed", "The collector may visit an object before its __init__."),
    ("base/pickling.cpp", "detail::get_internals", "Recognises pybind11's classes by their metaclass."),
    ("members/membership.cpp", "detail::type_caster", "This is pybind11's documented way to convert a type."),
    ("node/node.cpp", "detail::get_type_info detail::type_caster_generic detail::type_info", "Saves a type's lookup."),
    # OpenTelemetry
    ("pool/request_span.cpp", "_TRACER_PROVIDER", "Has the same reason as base/tracing.py."),
]

PRIVATE = re.compile(r"_[A-Za-z]\w*")
# These are documented, although they look private.
PUBLIC = {"_asdict", "_fields", "_make", "_replace", "_value_", "_exit"}
NAMING_CALLS = {"getattr", "setattr", "hasattr", "import_module"}
# These use private names of peercore's own objects without importing their classes.
DUCK_TYPING = {
    "base/failures/unsent.py",
    "routing/fleets.py",
    "cli/queue.py",
    "metrics/queue_file.py",
    "metrics/reading.py",
    "node/spill.py",
}
DUCK_TYPING |= {"ratelimit/routes.py", "ratelimit/target.py"}
PRIVATE_IN_CPP = re.compile(
    r"\b(?:_Py\w+|PyUnstable_\w+|PyFrame_New|Py_(?:SET_)?REFCNT|ref_count|tp_version_tag|detail::\w+"
    r"|Py(?!Type|HeapType)\w+Object(?= ?[*&])|PyThreadState\b|PyThreadState_Get\(\)->\w+)"
)


def is_self(node):
    return isinstance(node, ast.Name) and node.id in {"self", "cls"}


def scan_python(source):
    """Return the names that a module defines, the private names that it uses, and the modules that it imports."""
    defined, used, imported = set(), set(), set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name) | ast.Name(name, ast.Store()):
                defined.add(name)
            case ast.keyword(name):  # as in `vars(self).update(_key=key)`
                defined.add(name)
            case ast.Attribute(owner, name, ast.Store()) if is_self(owner):
                defined.add(name)
            case ast.Attribute(_, name):
                used.add(name)
            case ast.Call(ast.Name(function) | ast.Attribute(_, function), arguments) if function in NAMING_CALLS:
                used |= {str(each.value) for each in arguments[:2] if isinstance(each, ast.Constant)}
            case ast.Import(names) | ast.ImportFrom(_, names):
                dotted = {f"{getattr(node, 'module', '')}.{each.name}".lstrip(".") for each in names}
                imported |= dotted | {each.rpartition(".")[0] for each in dotted}
                used |= {part for each in dotted if not each.startswith("peercore") for part in each.split(".")}
    return defined, set(filter(PRIVATE.fullmatch, used)) - PUBLIC, imported


@cache
def modules():
    paths = [*PACKAGE.rglob("*.py"), PACKAGE / "_core.pyi"]
    return {str(path.relative_to(PACKAGE)): scan_python(path.read_text(encoding="utf-8")) for path in paths}


def imported_files(file):
    stems = [name.removeprefix("peercore").replace(".", "/") for name in modules()[file][2]]
    return {f"{stem}{end}"[1:] for stem in stems for end in (".py", ".pyi", "/__init__.py")} & modules().keys()


def foreign_in_python(file):
    """Return the private names in a file that neither it nor a module at most two imports away defines."""
    near = {file} | imported_files(file)
    near = modules() if file in DUCK_TYPING else near.union(*map(imported_files, near))
    return modules()[file][1].difference(*(modules()[each][0] for each in near))


def foreign_in_cpp(source, own):
    """Return the private functions and structs in a source, and the private Python names that are not in `own`."""
    code = re.sub(r"(^|\s)//.*", "", source)
    return set(PRIVATE_IN_CPP.findall(code)) | set(re.findall(rf'"({PRIVATE.pattern})"', code)) - own


def listed(table):
    return {(file, name) for files, names, _reason in table for file in files.split() for name in names.split()}


@pytest.mark.integration
def test_the_package_uses_the_listed_names_and_no_others():
    assert {(file, name) for file in modules() for name in foreign_in_python(file)} == listed(IN_PYTHON)


@pytest.mark.integration
def test_the_bindings_use_the_listed_names_and_no_others():
    own = set().union(*(defined for defined, _, _ in modules().values()))
    found = {
        (str(path.relative_to(BINDINGS)), name)
        for path in BINDINGS.rglob("*.[ch]pp")
        # The code in base/ talks to asyncio, whose names may equal ours.
        for name in foreign_in_cpp(path.read_text(encoding="utf-8"), set() if path.parent.name == "base" else own)
    }
    assert found == listed(IN_BINDINGS)


@pytest.mark.parametrize("use", ["loop._ready", "getattr(loop, '_ready', ())", "from asyncio import _ready as ready"])
def test_each_way_to_use_a_name_is_found(use):
    assert scan_python(use)[:2] == (set(), {"_ready"})


async def test_this_python_has_the_names_whose_loss_would_raise_no_error():
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    async with await loop.create_server(asyncio.Protocol, "127.0.0.1", 0) as server:
        assert server._sockets
    assert loop._thread_id == threading.get_ident()
    timer, callback = loop.call_later(60, int), loop.call_soon(int)
    assert timer in loop._scheduled
    assert callback in loop._ready
    assert task._log_destroy_pending is True
    assert threading._SHUTTING_DOWN is False
