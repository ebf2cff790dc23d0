"""The overlay inside a module that stays v1.2's: the queue of peer_service, replaced when it is asked for by name."""

import json

import pytest
from stack_process import copy_stack, python, run_code

from peercore.overlay import catalog

pytestmark = pytest.mark.integration

NAMES = catalog.GRAFTS["message_queue"].names
CHECK = f"""
        from peercore.services import message_queue as native
        def native_in(module):
            return [getattr(module, name) is getattr(native, name) for name in {NAMES!r}]
"""


@pytest.fixture
def stack(tmp_path):
    return copy_stack(tmp_path)


@pytest.fixture
def both(stack):
    return [stack, stack / "services"]


@pytest.mark.parametrize("name", ["services.peer_service", "peer_service"])
def test_the_three_names_are_native_after_the_import(name, both):
    code = f"""
        import importlib, peercore, sys
        peercore.install("message_queue")
        assert "peercore.queue" not in sys.modules and "peer_service" not in sys.modules
        found = importlib.import_module({name!r})
        {CHECK}
        assert native_in(found) == [True] * 3
        assert found.__name__ == {name!r} and found.PeerService.__module__ == {name!r}
        assert isinstance(found.PeerService("me")._queue, native.MessageQueue)
    """
    run_code(code, path=both)


def test_the_module_keeps_its_own_spec_and_loader(both, stack):
    code = f"""
        import importlib.util, inspect, peercore
        peercore.install("message_queue")
        spec = importlib.util.find_spec("services.peer_service")
        assert "class MessageQueue" in spec.loader.get_source("services.peer_service")
        import services.peer_service as found
        assert type(found.__loader__).__name__ == "SourceFileLoader" and found.__spec__.loader is found.__loader__
        assert found.__file__ == {str(stack / "services" / "peer_service.py")!r}
        assert "class PeerService" in inspect.getsource(found.PeerService)
    """
    run_code(code, path=both)


def test_from_imports_of_others_see_the_native_names(both, stack):
    (stack / "services" / "message_router.py").write_text("from peer_service import MessageQueue, QueuedMessage\n")
    code = f"""
        import peercore
        peercore.install("message_queue")
        import services.message_router as router
        {CHECK}
        assert router.MessageQueue is native.MessageQueue and router.QueuedMessage is native.QueuedMessage
    """
    run_code(code, path=both)


def test_reloading_replaces_them_again(both):
    code = f"""
        import importlib, peercore
        peercore.install("message_queue")
        import services.peer_service as found
        importlib.reload(found)
        {CHECK}
        assert native_in(found) == [True] * 3
        peercore.uninstall()
        assert native_in(found) == [False] * 3
        importlib.reload(found)
        assert native_in(found) == [False] * 3
    """
    run_code(code, path=both)


def test_only_when_asked_for_by_name(both):
    code = f"""
        import peercore
        peercore.install()
        import services.peer_service as found
        {CHECK}
        assert native_in(found) == [False] * 3 and "message_queue" not in peercore.installed()
        peercore.uninstall()
    """
    run_code(code, path=both)


def test_all_stands_for_every_module(both):
    code = f"""
        import peercore
        peercore.install("all", "message_queue")
        names = set({[*catalog.SERVICES, "replay_protection"]!r})
        assert set(peercore.installed()) == names | {{"message_queue"}}
        assert peercore.installed()["message_queue"] == ("services.peer_service", "peer_service")
        peercore.uninstall("message_queue")
        assert set(peercore.installed()) == names
        peercore.uninstall("all")
        assert peercore.installed() == {{}}
    """
    run_code(code, path=both)


def test_uninstall_gives_the_names_back(both):
    code = f"""
        import peercore, sys
        meta_path = list(sys.meta_path)
        peercore.install("message_queue")
        import peer_service, services.peer_service
        {CHECK}
        services.peer_service.ExponentialBackoff = mine = object()
        peercore.uninstall()
        assert native_in(peer_service) == native_in(services.peer_service) == [False] * 3
        for module in (peer_service, services.peer_service):
            assert module.MessageQueue.__module__ == module.__name__
        assert services.peer_service.ExponentialBackoff is mine
        assert peer_service.PeerService("me")._queue.get_queue_size() == 0
        assert sys.meta_path == meta_path and peercore.installed() == {{}}
    """
    run_code(code, path=both)


def test_installing_twice_changes_nothing(both):
    code = f"""
        import peercore
        peercore.install("message_queue")
        import services.peer_service as found
        old = None
        for force in (False, True):
            peercore.install("message_queue", force=force)
        peercore.uninstall()
        {CHECK}
        assert native_in(found) == [False] * 3 and found.MessageQueue.__module__ == "services.peer_service"
    """
    run_code(code, path=both)


@pytest.mark.parametrize("name", ["services.peer_service", "peer_service"])
def test_an_imported_module_is_an_error_that_names_it(name, both, stack):
    code = f"""
        import importlib, peercore, sys
        found = importlib.import_module({name!r})
        old, meta_path = dict(vars(found)), list(sys.meta_path)
        try:
            peercore.install("rate_limiter", "message_queue")
        except peercore.OverlayError as error:
            print(error)
        assert vars(found) == old and sys.meta_path == meta_path and peercore.installed() == {{}}
    """
    message = run_code(code, path=both)
    assert f"{name} from {stack / 'services' / 'peer_service.py'}" in message
    assert "force=True" in message


def test_force_replaces_the_names_in_an_imported_module(both):
    code = f"""
        import peer_service, services.peer_service, peercore
        made_before = peer_service.PeerService("me")._queue
        old = peer_service.MessageQueue
        peercore.install("message_queue", force=True)
        {CHECK}
        assert native_in(peer_service) == native_in(services.peer_service) == [True] * 3
        assert type(made_before) is old and type(peer_service.PeerService("me")._queue) is native.MessageQueue
        peercore.uninstall("message_queue")
        assert peer_service.MessageQueue is old
    """
    run_code(code, path=both)


def test_force_after_somebody_set_a_name_still_restores_all(both):
    code = f"""
        import peercore
        peercore.install("message_queue")
        import services.peer_service as found
        found.QueuedMessage = theirs = object()
        peercore.install("message_queue", force=True)
        {CHECK}
        assert native_in(found) == [True] * 3
        peercore.uninstall()
        assert found.QueuedMessage is theirs and found.MessageQueue.__module__ == "services.peer_service"
    """
    run_code(code, path=both)


def test_bare_false_leaves_the_bare_module_alone(both):
    code = f"""
        import peercore
        peercore.install("message_queue")
        import peer_service, services.peer_service
        {CHECK}
        peercore.install("message_queue", bare=False)
        assert native_in(services.peer_service) == [True] * 3 and native_in(peer_service) == [False] * 3
        assert peercore.installed() == {{"message_queue": ("services.peer_service",)}}
    """
    run_code(code, path=both)


def test_an_unrelated_bare_module_is_left_alone(stack, tmp_path):
    (tmp_path / "unrelated").mkdir()
    (tmp_path / "unrelated" / "peer_service.py").write_text("class MessageQueue: pass\n")
    code = f"""
        import peercore
        peercore.install("message_queue")
        assert peercore.installed() == {{"message_queue": ("services.peer_service",)}}
        import peer_service, services.peer_service
        {CHECK}
        assert peer_service.MessageQueue.__module__ == "peer_service"
        assert native_in(services.peer_service) == [True] * 3
        peercore.uninstall()
        peercore.install("rate_limiter", force=True)
    """
    run_code(code, path=[tmp_path / "unrelated", stack])


def test_names_that_the_module_does_not_have_are_not_made(both, stack):
    (stack / "services" / "peer_service.py").write_text("class MessageQueue: pass\n")
    code = """
        import peercore
        peercore.install("message_queue")
        import services.peer_service as found
        from peercore.services.message_queue import MessageQueue
        assert found.MessageQueue is MessageQueue and not hasattr(found, "QueuedMessage")
    """
    run_code(code, path=both)


def test_a_stack_without_the_module_is_no_obstacle(tmp_path):
    code = """
        import importlib, peercore
        peercore.install("message_queue")
        for name in ("services.peer_service", "peer_service"):
            try:
                importlib.import_module(name)
            except ModuleNotFoundError:
                continue
            raise AssertionError(name)
        peercore.uninstall()
    """
    run_code(code, cwd=tmp_path)


def test_a_module_that_fails_to_import_can_be_tried_again(both, stack):
    source = stack / "services" / "peer_service.py"
    text = source.read_text()
    source.write_text("raise LookupError('not yet')\n")
    code = f"""
        import pathlib, peercore, sys
        peercore.install("message_queue")
        try:
            import services.peer_service
        except LookupError:
            assert "services.peer_service" not in sys.modules
        pathlib.Path({str(source)!r}).write_text({text!r})
        import services.peer_service as found
        {CHECK}
        assert native_in(found) == [True] * 3
    """
    run_code(code, path=both)


def test_a_forked_child_installs_while_the_parent_changes_a_module(both):
    code = f"""
        import os, peercore, peercore.overlay
        with peercore.overlay._finder.grafts.lock:
            child = os.fork()
            if child == 0:
                peercore.install("message_queue")
                import services.peer_service as found
                {CHECK.strip().replace(chr(10), chr(10) + " " * 8)}
                os._exit(0 if native_in(found) == [True] * 3 else 1)
        assert os.waitpid(child, 0)[1] == 0
    """
    run_code(code, path=both)


@pytest.mark.parametrize("name", ["services.peer_service", "peer_service"])
def test_pickles_written_by_v1_2_load(name, both):
    code = f"""
        import pickle, subprocess, sys
        text = "import pickle, sys, {name} as m; sys.stdout.buffer.write(pickle.dumps(m.QueuedMessage('t', 'm', {{}})))"
        written = subprocess.run([sys.executable, "-c", text], capture_output=True, check=True).stdout
        import peercore
        peercore.install("message_queue")
        from peercore.services.message_queue import QueuedMessage
        found = pickle.loads(written)
        assert type(found) is QueuedMessage and found.target_id == "t"
        assert pickle.loads(pickle.dumps(found)) == found
    """
    run_code(code, path=both)


@pytest.mark.parametrize("method", [None, "fork", "spawn", "forkserver"])
@pytest.mark.slow
def test_run_reaches_the_program_and_its_children(method, stack):
    options = ["--module", "all", "--module", "message_queue"]
    done = python("-m", "peercore", "run", *options, stack / "run_agent.py", *filter(None, [method]))
    assert done.returncode == 0, done.stderr
    (report,) = json.loads(done.stdout)
    assert report["queues"] == ["peercore.services.message_queue"] * 2
    assert "peercore" in report["qualified"]
    inbox, status = report["queued"]
    assert inbox == [{"number": 7}]
    assert status == {"size": 0, "stats": {"queued": 1, "sent": 1, "failed": 0, "discarded": 0}}


def test_run_without_it_leaves_the_queue_alone(stack):
    (report,) = json.loads(python("-m", "peercore", "run", stack / "run_agent.py").stdout)
    assert report["queues"] == ["peer_service", "services.peer_service"]
    assert report["queued"][0] == [{"number": 7}]


def test_the_variable_asks_for_it(stack):
    code = "import os, peercore; print(sorted(peercore.installed()), os.environ['PEERCORE_MODULES'])"
    done = python("-m", "peercore", "run", "-c", code, cwd=stack, environ={"PEERCORE_MODULES": "message_queue"})
    assert done.stdout == "['message_queue'] message_queue\n", done.stderr


@pytest.mark.parametrize("late", [False, True])
def test_peer_messaging_comes_and_goes_beside_the_queue(late, both):
    code = f"""
        import peercore, sys
        meta_path = list(sys.meta_path)
        if {late}:
            import peer_service, services.peer_service
        peercore.install("message_queue", force={late})
        peercore.install("peer_messaging", force={late})
        import peer_service, services.peer_service
        from peercore.services import peer_messaging
        {CHECK}
        def state():
            return [
                (module.PeerService.send_message is peer_messaging.send_message,
                 module.PeerService.broadcast_message is peer_messaging.broadcast_message, all(native_in(module)))
                for module in (peer_service, services.peer_service)
            ]
        assert state() == [(True, True, True)] * 2
        assert peercore.installed()["peer_messaging"] == ("services.peer_service", "peer_service")
        peercore.uninstall("message_queue")
        assert state() == [(True, True, False)] * 2 and list(peercore.installed()) == ["peer_messaging"]
        peercore.install("message_queue", force=True)
        peercore.uninstall("peer_messaging")
        assert state() == [(False, False, True)] * 2
        assert peer_service.PeerService.send_message.__module__ == "peer_service"
        peercore.uninstall()
        assert sys.meta_path == meta_path
    """
    run_code(code, path=both)


def test_a_peer_service_without_the_methods_gets_them_until_uninstall(both, stack):
    (stack / "services" / "peer_service.py").write_text("class PeerService: pass\n")
    code = """
        import inspect, peercore
        peercore.install("all", "peer_messaging")
        from services.peer_service import PeerService
        assert inspect.iscoroutinefunction(PeerService().broadcast_message)
        peercore.uninstall()
        assert not hasattr(PeerService, "send_message")
    """
    run_code(code, path=both)
