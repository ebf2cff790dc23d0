"""A plug-in for pytest that does not import the files without a quick test.

A list of ``--ignore`` options would do the same, but pytest resolves all of them again for each file.
"""

import re
from pathlib import Path

_MARKS_ALL_TESTS = re.compile(r"^pytestmark = .*mark\.(integration|slow|released|outside)", re.MULTILINE)


def has_no_quick_test(path: Path) -> bool:
    return path.match("test_*.py") and _MARKS_ALL_TESTS.search(path.read_text(encoding="utf-8")) is not None


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    return True if has_no_quick_test(collection_path) else None  # False would override the other plug-ins
