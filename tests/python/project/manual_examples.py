"""Collects the Python examples of the manual and of the docstrings, for the tests that run and type-check them."""

import inspect
import pkgutil
import re
import textwrap
from pathlib import Path

ROOT = Path(__file__).parents[3]
PAGES = [ROOT / "README.md", ROOT / "benchmarks/README.md", *sorted((ROOT / "docs").rglob("*.md"))]

CLASSES_WITH_EXAMPLES = [
    "peercore:Mesh",
    "peercore:SyncMesh",
    "peercore.services.connection_pool:PooledConnectionManager",
    "peercore.services.distributed_registry:DistributedRegistry",
    "peercore.services.message_router:MessageRouter",
    "peercore.services.persistent_offline_queue:PersistentOfflineQueue",
    "peercore.services.rate_limiter:TokenBucketRateLimiter",
    "peercore.services.registry:ServiceRegistry",
    "peercore.tasks:Task",
]


def programs_of(page: Path) -> list[str]:
    """Return a page's Python blocks that have no title. Each is a complete program."""
    return re.findall(r"```python\n(.*?)```", page.read_text(), re.S)


def files_of(page: Path) -> dict[str, str]:
    """Return a page's Python blocks that have a file name as their title. They may import each other."""
    return dict(re.findall(r'```python title="(.*?)"\n(.*?)```', page.read_text(), re.S))


def docstring_example(class_name: str) -> str:
    """Return the program in the Examples section, which ends the docstring of the class."""
    docstring = inspect.cleandoc(pkgutil.resolve_name(class_name).__doc__)
    section = docstring.partition("\nExamples\n--------\n")[2]
    program = section.partition(".. code-block:: python\n")[2]
    assert program, f"{class_name} has no example"
    return textwrap.dedent(program)
