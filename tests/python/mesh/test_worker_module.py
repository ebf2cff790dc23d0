"""How ``peercore mesh worker`` imports its module, and who configures logging."""

import re
import subprocess
import sys

import pytest
from agent_mesh import next_json
from mesh_commands import ending, own_folders, run, started  # noqa: F401

from peercore.tasks import Task

pytestmark = pytest.mark.integration

TASK = """
import logging
from peercore.tasks import Task

class LogOrder(Task):
    def process(self):
        for level in (logging.DEBUG, logging.INFO, logging.WARNING):
            logging.getLogger("shop").log(level, "order %d", level)
"""
# Like the installed script, and unlike `python -m`, this has no working directory on its path.
IMPORT = """
import sys
del sys.path[0]
from peercore.cli.mesh.task_module import task_classes
print(task_classes(sys.argv[1])[0].__module__)
import shop.prices
"""
OWN_SETUP = "logging.basicConfig(level='INFO', format='own %(message)s')"
TIMED = r"[-\d]+ [:,\d]+ INFO shop: order 20\n[-\d]+ [:,\d]+ WARNING shop: order 30"


class LogOrder(Task):
    def process(self):
        pass


@pytest.mark.parametrize(
    ("path", "statement", "others", "name"),
    [
        ("shop/tasks.py", "import prices", ["__init__.py"], "tasks"),
        ("shop/tasks.py", "import shop.prices", ["__init__.py", "shop.py"], "shop.tasks"),
        ("shop/tasks.py", "from . import prices", [], "shop.tasks"),
        ("shop/tasks.py", "lazy from . import prices", [], "shop.tasks"),
        ("shop/eu/tasks.py", "from .. import prices", ["__init__.py", "eu/__init__.py"], "shop.eu.tasks"),
        ("shop/eu/../eu/tasks.py", "import shop.prices", [], "shop.eu.tasks"),
        ("shop/__init__.py", "import shop.prices", [], "shop"),
        ("shop/queue.py", "import shop.prices", ["__init__.py"], "shop.queue"),
        ("shop/tasks.py", "import wave; wave.open; import shop.wave", ["__init__.py", "wave.py"], "shop.tasks"),
    ],
)
def test_a_file_is_imported_within_its_package_only_if_it_needs_that(tmp_path, path, statement, others, name):
    (tmp_path / "shop/eu").mkdir(parents=True)
    for other in ["prices.py", *others]:
        (tmp_path / "shop" / other).touch()
    (tmp_path / path).write_text(statement + TASK)
    assert subprocess.check_output([sys.executable, "-c", IMPORT, path], text=True).strip() == name


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        ("lazy from .orders import LogOrder", "shop.orders"),
        ("lazy from orders import LogOrder; __all__ = ['LogOrder']", "orders"),
    ],
)
def test_a_lazy_import_is_resolved_only_if_it_may_be_a_class_to_serve(tmp_path, statement, name):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/prices.py").touch()
    (tmp_path / "shop/__init__.py").write_text(f"{statement}\nlazy from not_installed import Model")
    (tmp_path / f"{name.replace('.', '/')}.py").write_text(TASK)
    assert subprocess.check_output([sys.executable, "-c", IMPORT, "shop"], text=True).strip() == name


async def test_a_missing_dependency_is_not_blamed_on_a_neighbouring_file(tmp_path):
    (tmp_path / "shop").mkdir()
    for name in ("__init__.py", "prices.py"):
        (tmp_path / "shop" / name).touch()
    (tmp_path / "shop/tasks.py").write_text("import prices, not_installed" + TASK)
    _, _, errors = await run("worker shop/tasks.py")
    assert "No module named 'not_installed'" in errors


@pytest.mark.parametrize(
    ("setup", "options", "expected"),
    [
        ("", "", ".* mesh worker: order 30"),
        ("", "--log-level info", TIMED),
        pytest.param("", "--log-level INFO --processes", TIMED, marks=pytest.mark.linux_only("processes=True")),
        (OWN_SETUP, "", "own order 20\nown order 30"),
        (OWN_SETUP, "--log-level WARNING", "own order 30"),
    ],
    ids=["default", "option", "child", "module", "both"],
)
async def test_logging_follows_the_module_and_the_option(meshes, tmp_path, setup, options, expected):
    (tmp_path / "work.py").write_text(TASK + setup)
    server = await meshes.found()
    async with started(f"worker work {options} --listen tcp://127.0.0.1:0 --join {await server.invite()}") as worker:
        await next_json(worker)
        await (await server.tasks.submit(LogOrder())).result()
        worker.terminate()
        _, _, errors = await ending(worker)
    assert re.fullmatch(expected, "\n".join(re.findall(r".*order \d+", errors)))


async def test_an_unknown_log_level_is_rejected():
    code, _, errors = await run("worker work --log-level loud")
    assert code == 2
    assert "'loud'" in errors
