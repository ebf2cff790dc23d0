"""A mesh for code that does not await."""

import asyncio
import contextvars
import functools
import inspect
import signal
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from interpreter import in_threads
from waiting import SAFETY_S, until
lazy import mcp
lazy from mcp.server import MCPServer

from peercore import Mesh, SyncMesh
from peercore.agents import caller
from peercore.errors import InvalidTicket, NodeClosed, RpcError, TaskCancelled
from peercore.mesh.spaces.space import Space
from peercore.mesh.sync_parts import SyncSpace, SyncTasks, SyncTopics
from peercore.tasks import Task, Tasks
from peercore.topics import Topics

pytestmark = pytest.mark.integration

LOCAL = "tcp://127.0.0.1:0"


class Total(Task):
    numbers: list

    def process(self):
        return sum(self.numbers) + sum(self.inputs)


class Agents:
    def __init__(self):
        self.has_begun, self.has_ended = threading.Event(), threading.Event()

    async def math(self, method, params):
        if method == "add":
            return sum(params)
        self.has_begun.set()
        try:
            await asyncio.Future()
        finally:
            self.has_ended.set()

    async def count(self, method, params):
        try:
            for number in range(params[0]):
                yield number
            await asyncio.sleep(params[1])
            raise RpcError(7, "no more")
        finally:
            self.has_ended.set()


@pytest.fixture
def agents():
    return Agents()


@pytest.fixture
def server(agents):
    with SyncMesh(None, create=True, name="server", listen=LOCAL) as mesh:
        mesh.run(lambda inner: inner.register_agent("math", agents.math))
        yield mesh


@pytest.fixture
def client(server):
    with SyncMesh(None, join=server.invite("client"), listen=None) as mesh:
        yield mesh


def test_the_methods_take_the_arguments_of_the_async_ones():
    pairs = [(SyncMesh, Mesh, "__init__ call stream send invite space register_agent on")]
    pairs += [(SyncTopics, Topics, "publish"), (SyncTasks, Tasks, "serve")]
    for ours, theirs, names in [*pairs, (SyncSpace, Space, "map set counter append history flush sync")]:
        for name in names.split():
            assert (
                inspect.signature(getattr(ours, name)).parameters == inspect.signature(getattr(theirs, name)).parameters
            )


def test_calls_messages_and_topics(server, client):
    seen, has_both = [], threading.Semaphore(0)

    def note(message):
        seen.append(message.payload)
        has_both.release()

    server.run(lambda inner: inner.on("note", note))
    server.run(lambda inner: inner.topics.subscribe("news", note))
    assert client.call("math", "add", [1, 2]) == 3
    client.send("server", "note", "mail")
    client.topics.publish("news", "topic", retain=True)
    assert has_both.acquire(timeout=SAFETY_S)
    assert has_both.acquire(timeout=SAFETY_S)
    assert seen == ["mail", "topic"]
    assert (client.name, list(client.members)) == ("client", ["client", "server"])
    assert client.members[client.members["server"].peer_id].is_admin
    with pytest.raises(RpcError):
        client.call("math", "hang", timeout=0.01)


def test_a_stream_gives_its_items_and_then_its_error(server, client, agents):
    server.run(lambda inner: inner.register_agent("count", agents.count))
    seen = []
    with pytest.raises(RpcError, match="no more"):
        seen.extend(client.stream("server:count", "go", [3, 0]))
    assert seen == [0, 1, 2]
    agents.has_ended.clear()
    for _ in client.stream("server:count", "go", [1, 2 * SAFETY_S]):
        break
    assert agents.has_ended.wait(SAFETY_S)


def test_a_stream_that_has_failed_does_not_seem_to_have_ended(server, client, agents):
    server.run(lambda inner: inner.register_agent("count", agents.count))
    stream = client.stream("server:count", "go", [0, 2 * SAFETY_S], timeout=0.01)
    items = iter(stream)
    with pytest.raises(RpcError):
        next(items)
    for each in (items, stream):
        with pytest.raises(RuntimeError, match="was closed"):
            next(each)


def test_the_collector_and_signal_handlers_may_interrupt_a_call(server):
    """Both run between any two steps of their thread."""
    names = []

    def interrupt(frame, event, argument):
        if frame.f_code.co_name == "call" and frame.f_code.co_filename.endswith("loop_thread.py"):
            names.append(server.name)  # which is not traced itself
        return interrupt

    former = sys.gettrace()
    sys.settrace(interrupt)
    try:
        assert server.call("math", "add", [1]) == 1
    finally:
        sys.settrace(former)
    assert len(names) > 3


def exits_at_once(method, params):
    sys.exit(2)


async def exits_later(method, params):
    await asyncio.to_thread(sys.exit, 2)


def yields_and_exits(method, params):
    yield 1
    sys.exit(2)


async def yields_and_exits_later(method, params):
    yield 1
    await exits_later(method, params)


@pytest.mark.parametrize("agent", [exits_at_once, exits_later, yields_and_exits, yields_and_exits_later])
@pytest.mark.parametrize("is_on_loop", [False, True])
def test_an_agent_that_exits_ends_only_its_call(server, client, caplog, agent, is_on_loop):
    if is_on_loop:
        server.run(lambda inner: inner.register_agent("leave", agent))
    else:
        server.register_agent("leave", agent)
    yields, items = agent.__name__.startswith("yields"), []
    for mesh in (client, server):
        with pytest.raises(RpcError, match="'leave' failed: SystemExit: 2"):
            items.extend((mesh.stream if yields else mesh.call)("server:leave", "go", timeout=SAFETY_S))
    assert items == ([1, 1] if yields else [])
    assert client.call("math", "add", [1]) == 1
    assert "has tried to exit" in caplog.text


def test_a_tool_that_exits_ends_its_call_also_in_a_session(server, client):
    tools = MCPServer("tools")
    tools.tool(name="leave")(lambda: sys.exit(2))
    server.run(lambda inner: inner.register_agent("tools", tools))

    async def in_a_session(inner):
        async with mcp.Client(inner.mcp_transport("server:tools")) as host:
            with pytest.raises(mcp.MCPError):
                await asyncio.wait_for(host.call_tool("leave"), SAFETY_S)

    with pytest.raises(RpcError, match="SystemExit: 2"):
        client.call("server:tools", "tools/call", {"name": "leave"}, timeout=SAFETY_S)
    client.run(in_a_session)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_handler_that_exits_gets_the_next_message(server, client, is_async):
    seen, kinds = [], ("change", "group", "mail", "topic")

    def handle(value):
        seen.append(value)
        return (exits_later if is_async else exits_at_once)("go", None)

    def handle_in_group(message):
        return None if message.payload in seen else handle(message.payload)  # a group retries until it succeeds

    async def listen(inner):
        inner.on("note", lambda message: handle(message.payload))
        inner.groups.on_message(handle_in_group)
        await inner.topics.subscribe("news", lambda message: handle(message.payload))
        (space := await inner.space("plan")).on_change(lambda change: handle(change.key))
        for number in "12":
            space.map("steps")[f"change {number}"] = True
            await inner.topics.publish("news", f"topic {number}")

    async def send(inner):
        await (group := await inner.groups.create("team")).add(inner.members["server"].peer_id)
        for number in "12":
            await asyncio.wait_for(inner.send("server", "note", f"mail {number}"), SAFETY_S)
            await group.send(f"group {number}")
        await until(lambda: len(seen) >= 2 * len(kinds))

    server.run(listen)
    client.run(send)
    assert sorted(seen) == [f"{kind} {number}" for kind in kinds for number in "12"]


@pytest.mark.parametrize("kind", [BaseException, asyncio.CancelledError])
def test_whatever_a_plain_function_raises_is_a_failure(server, client, kind):
    def fail(*_):
        raise kind("panic")

    def fail_to_yield(*_):
        yield fail()

    server.register_agent("call", fail)
    server.register_agent("stream", fail_to_yield)
    server.on("note", fail)
    with pytest.raises(RpcError, match="panic"):
        client.call("server:call", "go", timeout=SAFETY_S)
    with pytest.raises(RpcError, match="panic"):
        list(client.stream("server:stream", "go", timeout=SAFETY_S))
    client.send("server", "note")  # which raises unless the message counts as handled


def test_an_agent_of_an_async_mesh_can_end_its_program():
    program = """
        import asyncio, sys
        from peercore import Mesh

        async def main():
            async with Mesh(None, create=True, listen=None) as mesh:
                mesh.register_agent("leave", lambda method, params: sys.exit(7))
                await mesh.call("leave", "go")

        asyncio.run(main())
    """
    assert subprocess.run([sys.executable, "-c", textwrap.dedent(program)], check=False).returncode == 7


def test_jobs(server, client):
    first = client.tasks.submit(Total([1, 2]), id="first")
    with pytest.raises(TimeoutError, match="first is still waiting"):
        first.result(timeout=0.01)
    never = client.tasks.submit(Total([]))
    assert never.cancel()
    with pytest.raises(TaskCancelled):
        never.result(timeout=0)
    server.run(lambda inner: inner.tasks.serve(Total))
    assert client.tasks.submit(Total([4]), after=[first]).result(timeout=SAFETY_S) == 7
    assert (client.tasks.get("first").result(timeout=0), first.status, first.progress) == (3, "done", 1)
    never.repeat()
    assert never.result() == 0
    with pytest.raises(TypeError, match=r"after=\[job\]"):
        client.tasks.submit(Total([]), after=first)


def test_map_reads_its_source_on_the_callers_thread_and_no_further_than_its_window(server):
    server.run(lambda inner: inner.tasks.serve(Total))
    refilled = [0]

    def source():
        for refilled[0] in range(10):
            assert server.name == "server"  # which would raise on the mesh's thread
            yield Total(refilled)

    assert list(server.tasks.map(source(), window=3)) == list(range(10))
    results = server.tasks.map(source(), window=3)
    assert (next(results), refilled) == (0, [2])
    results.close()


def test_threads_share_a_space_and_lose_no_step(server, client):
    space, taken = client.space("plan"), []
    space.map("work").update({str(number): number for number in range(100)})

    def work(number):
        for _ in range(25):
            space.counter("steps").add()
            taken.append(space.map("work").popitem()[1])
        space.set("threads").add(str(number))
        space.map("owners").setdefault("first", number)

    in_threads(work, 4)
    event = space.append("done", 1)
    space.flush()
    copy = server.space("plan")
    assert space.sync() == ["server"]
    assert (sorted(taken), copy.counter("steps").value, copy.set("threads")) == (list(range(100)), 100, set("0123"))
    assert copy.map("owners") == space.map("owners")
    assert len(copy.map("work")) == 0
    assert [each.id for each in copy.history()] == [event.id]


def test_run_has_the_callers_context_and_gives_back_any_exception(server):
    (variable := contextvars.ContextVar("request")).set("mine")

    async def leave(inner):
        sys.exit(variable.get())

    with pytest.raises(SystemExit, match="mine"):
        server.run(leave)
    assert server.call("math", "add", [1]) == 1


@pytest.mark.parametrize("use", [lambda mesh: mesh.call("math", "add", []), SyncMesh.stop, SyncMesh.start])
def test_it_refuses_to_wait_on_its_own_thread(server, use):
    with pytest.raises(RuntimeError, match="own thread"):
        server.run(lambda inner: use(server))


def test_ctrl_c_ends_the_wait_and_cancels_the_call(client, agents):
    def interrupt():
        assert agents.has_begun.wait(SAFETY_S)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    if threading.current_thread() is not threading.main_thread():
        pytest.skip("only the main thread gets Ctrl-C")
    earlier = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    try:
        threading.Thread(target=interrupt).start()
        with pytest.raises(KeyboardInterrupt):
            client.call("math", "hang")
    finally:
        signal.signal(signal.SIGINT, earlier)
    assert agents.has_ended.wait(SAFETY_S)
    assert client.call("math", "add", [2]) == 2


def test_a_stop_ends_every_wait_and_the_mesh_can_start_again(client, agents):
    async def for_ever(inner):
        is_waiting.set()
        await asyncio.Future()

    is_waiting = threading.Event()
    with ThreadPoolExecutor() as threads:
        call, other = threads.submit(client.call, "math", "hang"), threads.submit(client.run, for_ever)
        assert agents.has_begun.wait(SAFETY_S)
        assert is_waiting.wait(SAFETY_S)
        client.stop()
        assert isinstance(call.exception(), RpcError | NodeClosed)
        assert isinstance(other.exception(), NodeClosed)
    with pytest.raises(NodeClosed, match="SyncMesh"):
        client.call("math", "add", [])
    with client:
        assert client.call("math", "add", [3]) == 3


def test_a_failed_start_leaves_no_thread(server, client):
    ticket = server.invite("once")
    server.run(lambda inner: inner.revoke(ticket))
    with pytest.raises(InvalidTicket):
        SyncMesh(None, join=ticket, listen=None).start()
    assert [each.name for each in threading.enumerate()].count("peercore-mesh") == 2


def wait_until(condition):
    asyncio.run(until(condition))


def test_plain_functions_reuse_their_threads_and_may_use_the_mesh():
    mesh, used = SyncMesh(None, create=True, name="own", listen=None), []

    def note(*_):
        used.append(threading.current_thread())
        return mesh.name

    class Note(Task):
        process = note

    mesh.register_agent("note", note)
    mesh.tasks.serve(Note)
    assert mesh.on("note")(note) is note
    for starts in (1, 2):
        with mesh:
            for _ in range(5):
                assert mesh.call("note", "go") == mesh.tasks.submit(Note()).result(SAFETY_S) == "own"
                mesh.send("own", "note")
        assert (len(used), len(set(used))) == (15 * starts, 3 * starts)
        wait_until(lambda: not any(each.is_alive() for each in used))


def test_a_mistake_in_a_registration_is_raised_before_the_start():
    mesh = SyncMesh(None, create=True, listen=None)
    mesh.register_agent("taken", print)
    with pytest.raises(ValueError, match="registered already"):
        mesh.register_agent("taken", print)
    with pytest.raises(TypeError, match="must not be a generator"):
        mesh.on("note", yields_and_exits)
    with pytest.raises(TypeError, match="subclass of Task"):
        mesh.tasks.serve(Total([]))


def test_other_kinds_of_agents_work_as_on_a_mesh(server, agents):
    def decorated(function):
        return functools.wraps(function)(lambda *arguments: function(*arguments))

    server.register_agent("sum", decorated(agents.math))
    server.register_agent("count", decorated(agents.count))
    server.register_agent("plan", server.space("plan"))
    assert server.call("sum", "add", [1, 2]) == 3
    assert next(server.stream("count", "go", [1, 0])) == 0
    assert server.call("plan", "tools/list")["tools"]


def test_mail_waits_while_no_thread_can_be_started(server, client, monkeypatch, caplog):
    seen, start = [], threading.Thread.start

    def start_unless_for_a_handler(thread):
        if thread.name == "peercore-handler":
            raise RuntimeError("can't start new thread")
        start(thread)

    server.on("note", lambda message: seen.append(message.payload))
    with ThreadPoolExecutor(1) as sender, monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start_unless_for_a_handler)
        sender.submit(client.send, "server", "note", 1)
        wait_until(lambda: "can't start new thread" in caplog.text)
    wait_until(lambda: seen == [1])


def test_plain_handlers_get_mail_in_order_and_one_at_a_time(server, client):
    seen = []

    def note(message):
        seen.append(message.payload)
        seen.append(server.call("math", "add", [message.payload]))

    server.on("even", note)
    server.on("odd", note)
    client.run(lambda inner: asyncio.gather(*(inner.send("server", ("even", "odd")[n % 2], n) for n in range(40))))
    wait_until(lambda: len(seen) == 80)
    assert seen == sorted([*range(40)] * 2)


def test_generators_run_side_by_side_and_each_stays_on_its_thread(server, client):
    barrier, read_from, closed_on = threading.Barrier(4), [], []

    def tell(method, params):
        try:
            barrier.wait(SAFETY_S)
            while True:
                yield threading.get_native_id(), server.members[caller()].name
        finally:
            closed_on.append((threading.get_native_id(), "client"))

    def read(_):
        items = client.stream("server:tell", "go")
        read_from.extend({tuple(next(items)) for _ in range(10)})
        items.close()

    server.register_agent("tell", tell)
    in_threads(read, 4)
    wait_until(lambda: len(closed_on) == 4)
    assert sorted(read_from) == sorted(set(closed_on))


@pytest.mark.parametrize("yields", [False, True])
def test_callers_that_give_up_cause_no_more_threads_than_max_calls(yields):
    release, used = threading.Event(), set()

    def block(method, params):
        used.add(threading.current_thread())
        return [release.wait(SAFETY_S)]

    def block_and_yield(method, params):
        yield from block(method, params)

    with SyncMesh(None, create=True, listen=LOCAL, max_calls=1) as server:
        server.register_agent("block", block_and_yield if yields else block)
        with SyncMesh(None, join=server.invite(), listen=None) as client:
            ask = client.stream if yields else client.call
            for _ in range(5):
                with pytest.raises(TimeoutError):
                    list(ask("block", "go", timeout=0.05))
            release.set()
            assert (list(ask("block", "go", timeout=SAFETY_S)), len(used)) == ([True], 1)


def test_a_plain_handler_may_stop_the_mesh_and_use_it_during_the_stop(tmp_path):
    mesh, seen = SyncMesh(tmp_path, create=True, name="own", listen=None, grace=SAFETY_S), []

    @mesh.on("*")
    def handle(message):
        if message.type == "quit":
            mesh.stop()
            wait_until(lambda: not mesh.run(lambda inner: inner._gate.accepts_work))
            mesh.start()
            mesh.register_agent("late", print)
        seen.append(mesh.space("log").append(message.type).kind)

    with mesh:
        mesh.send("own", "quit")
        wait_until(lambda: "not running" in repr(mesh))
    with mesh:
        mesh.send("own", "next")
    assert seen == ["quit", "next"]


def test_threads_share_a_start_and_a_later_one_tries_anew(tmp_path):
    with (hub := SyncMesh(tmp_path, create=True, hub=True, listen=LOCAL)):
        web = SyncMesh(None, join=hub.invite("web"), listen=None)
    web.register_agent("name", lambda method, params: web.name)

    def request():
        web.start()
        return web.call("name", "get")

    with ThreadPoolExecutor(4) as threads:
        for failed in [threads.submit(request) for _ in range(4)]:
            assert isinstance(failed.exception(), ConnectionError)
        with hub:
            assert [each.result() for each in [threads.submit(request) for _ in range(8)]] == ["web"] * 8
            web.run(lambda inner: inner.stop())
            assert request() == "web"
            web.stop()


def run_program(text, *arguments):
    command = [sys.executable, "-c", textwrap.dedent(text), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SAFETY_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_the_exit_saves_what_threads_write_after_the_main_one_has_ended(tmp_path):
    program = f"""
        import asyncio, sys, threading
        from peercore import SyncMesh

        mesh = SyncMesh(sys.argv[1], create=True, listen={LOCAL!r})
        mesh.start()
        space = mesh.space("plan")

        def late():
            threading.main_thread().join()
            space.append("late")
            space.map("owners")["task"] = mesh.run(lambda inner: asyncio.to_thread(str, "ann"))

        threading.Thread(target=late).start()
    """
    run_program(program, tmp_path)
    with SyncMesh(tmp_path, listen=None) as mesh:
        assert mesh.space("plan").map("owners") == {"task": "ann"}
        assert len(mesh.space("plan").history()) == 1


def test_one_mesh_works_when_gevent_patches_after_the_import(tmp_path):
    program = f"""
        import logging, sys, warnings
        from peercore import SyncMesh
        from gevent import monkey

        warnings.simplefilter("ignore")
        logging.disable(logging.WARNING)
        monkey.patch_all()
        with SyncMesh(sys.argv[1], create=True, listen={LOCAL!r}) as mesh:
            print(mesh.space("plan").append("first").kind)
            try:
                SyncMesh(None, create=True, listen=None).start()
            except RuntimeError as error:
                print(error)
    """
    assert run_program(program, tmp_path).startswith("first\nthe mesh's event loop cannot run")


def test_greenlets_share_the_start_of_a_mesh_that_was_made_before_the_patches():
    program = """
        import time, warnings
        from peercore import SyncMesh
        from gevent import monkey, spawn

        def request():
            mesh.start()
            return mesh.call("name", "get")

        warnings.simplefilter("ignore")
        mesh = SyncMesh(None, create=True, name="own", listen=None)
        mesh.register_agent("name", lambda method, params: time.sleep(0.01) or mesh.name)
        monkey.patch_all()
        print(*(each.get() for each in [spawn(request) for _ in range(3)]), request())
    """
    assert run_program(program) == "own own own own\n"


def test_plain_functions_that_hang_do_not_keep_the_program_from_exiting():
    program = """
        import contextlib, logging, threading
        from peercore import SyncMesh

        def hang(*_):
            begun.release()
            threading.Event().wait()

        def hang_and_yield(*_):
            yield hang()

        def ask(function, *arguments):
            with contextlib.suppress(Exception):
                list(function(*arguments))

        logging.disable(logging.WARNING)
        mesh, begun = SyncMesh(None, create=True, name="own", listen=None, grace=0), threading.Semaphore(0)
        mesh.register_agent("call", hang)
        mesh.register_agent("stream", hang_and_yield)
        mesh.on("go", hang)
        mesh.start()
        for function, target in (mesh.call, "call"), (mesh.stream, "stream"), (mesh.send, "own"):
            threading.Thread(target=ask, args=(function, target, "go"), daemon=True).start()
            begun.acquire()
    """
    assert run_program(program) == ""


def test_agents_handlers_and_served_classes_outlast_a_fork():
    program = """
        import os, sys, warnings
        from peercore import SyncMesh
        from peercore.tasks import Task

        class Pid(Task):
            def process(self):
                return os.getpid()

        def use():
            mesh.start()
            mesh.send(mesh.name, "note")
            assert mesh.call("process", "get") == mesh.tasks.submit(Pid()).result() == noted.pop() == os.getpid()
            print(*mesh.run(lambda inner: inner.list_agents()), flush=True)

        warnings.simplefilter("ignore", DeprecationWarning)
        mesh, noted = SyncMesh(None, create=True, listen=None), []
        mesh.register_agent("pid", lambda method, params: os.getpid(), iter(["process"]))
        mesh.register_agent("withdrawn", print)
        mesh.on("note", lambda message: noted.append(os.getpid()))
        mesh.tasks.serve(Pid)
        use()
        mesh.run(lambda inner: inner.unregister_agent("withdrawn"))
        if os.fork() == 0:
            mesh.register_agent("child", print)
            sys.exit(use())
        assert os.wait()[1] == 0
    """
    assert run_program(program) == "pid withdrawn\npid child\n"


def test_a_forked_child_gets_an_error_and_can_become_a_member_of_its_own(server):
    program = """
        import gc, os, sys, warnings
        from peercore import SyncMesh

        warnings.simplefilter("ignore", DeprecationWarning)
        with SyncMesh(None, join=sys.argv[1], listen=None) as mesh:
            own_id, owners = mesh.members[mesh.name].peer_id, mesh.space("plan").map("owners")
            for starts in (False, True):
                if os.fork() == 0:
                    for use in (lambda: mesh.call("math", "add", [1]), lambda: owners.get("task")):
                        try:
                            use()
                        except RuntimeError as error:
                            assert "fork" in str(error)
                        else:
                            sys.exit("it was not refused")
                    if starts:
                        mesh.start()
                        gc.collect()
                        print(mesh.call("math", "add", [2]), mesh.members[mesh.name].peer_id != own_id, flush=True)
                    sys.exit()
                assert os.wait()[1] == 0
            print(mesh.call("math", "add", [3]))
    """
    assert run_program(program, server.invite(uses=None)) == "2 True\n3\n"
