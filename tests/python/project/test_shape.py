"""The shape of the source tree: which layer may know what, and what belongs to every source file."""

import ast
import re
from collections import Counter
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

from peercore.node.handlers import Hold
from peercore.onion.circuits import Kind
from peercore.registry import shared_log

ROOT = Path(__file__).resolve().parents[3]
CORE = ("cpp/include/peercore", "cpp/src")
# Components that touch the outside world. Every other one decides: time and input come in as arguments.
PERFORMERS = {"base", "net", "storage", "node"}
OUTSIDE_WORLD = re.compile(r"asio|sqlite|<thread>|(steady|system|high_resolution)_clock::now")
# What C++ has a better form of. clang-tidy finds it too, but slowly.
C_HEADERS = "assert complex ctype errno fenv float inttypes iso646 limits locale math setjmp signal stdalign stdarg"
C_HEADERS += " stdbool stddef stdint stdio stdlib string tgmath time uchar wchar wctype"
FORMS_OF_C = re.compile(rf"\btypedef\b|#include\s*<({'|'.join(C_HEADERS.split())})\.h>")
LONGEST_LINE = 120
MAX_FILES = 45


def files(*folders: str, suffixes: str) -> list[Path]:
    """Return the files under the given folders of the repository whose suffix is one of the space-separated ones."""
    for folder in folders:
        assert (ROOT / folder).is_dir(), f"{folder} does not exist, so a search of it would always pass"
    found = [path for folder in folders for path in sorted((ROOT / folder).rglob("*"))]
    return [path for path in found if path.suffix in suffixes.split() and path.is_file()]


def matches(pattern: re.Pattern[str], paths: list[Path]) -> list[str]:
    """Return "path:line: text" for every line in which the pattern occurs."""
    return [
        f"{path.relative_to(ROOT)}:{number}: {line.strip()}"
        for path in paths
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if pattern.search(line)
    ]


def components() -> list[str]:
    """Return the names of the core's components, one folder each."""
    return sorted(path.name for path in (ROOT / "cpp/src").iterdir() if path.is_dir())


def test_there_is_a_core_to_check() -> None:
    assert {"base", "ratelimit"} <= set(components())


def test_core_does_not_know_python() -> None:
    assert matches(re.compile(r"pybind11|Python\.h"), files("cpp/include", "cpp/src", suffixes=".hpp .cpp")) == []


def test_deciders_reach_for_no_clock_thread_socket_or_database() -> None:
    deciders = [name for name in components() if name not in PERFORMERS]
    folders = [f"{base}/{name}" for base in CORE for name in deciders]
    assert deciders
    assert matches(OUTSIDE_WORLD, files(*folders, suffixes=".hpp .cpp")) == []


def test_forms_of_c_are_left_to_c() -> None:
    assert FORMS_OF_C.search("typedef int Number;")
    assert FORMS_OF_C.search("#include <string.h>")
    assert matches(FORMS_OF_C, files("cpp", "tests", "benchmarks", suffixes=".hpp .cpp")) == []


def test_pybind11_enters_through_one_header() -> None:
    found = matches(re.compile(r"#include\s*<pybind11/"), files("cpp/bindings", suffixes=".hpp .cpp"))
    assert {line.split(":")[0] for line in found} == {"cpp/bindings/base/bindings.hpp"}


def test_the_gil_is_let_go_in_one_place() -> None:
    other_ways = re.compile(r"gil_scoped|PyEval_(Save|Restore)Thread|Py_(BEGIN|END)_ALLOW")
    found = matches(other_ways, files("cpp/bindings", suffixes=".hpp .cpp"))
    assert {line.split(":")[0] for line in found} == {"cpp/bindings/base/gil.hpp"}


def test_only_the_platform_folders_ask_which_system_this_is() -> None:
    def outside(paths: list[Path]) -> list[Path]:
        return [path for path in paths if "/base/platform/" not in str(path)]

    in_cpp = re.compile(r"__APPLE__|__linux__|__GLIBC__|PEERCORE_POSIX|#include <(linux/|sys/(epoll|eventfd|timerfd))")
    assert matches(in_cpp, outside(files("cpp", suffixes=".hpp .cpp"))) == []
    in_python = re.compile(r"\bsys\.platform\b|\b(if|not|and|or) (\w+\.)?(POSIX|MACOS)\b")
    assert matches(in_python, outside(files("python", suffixes=".py"))) == []


def test_module_is_a_table_of_contents() -> None:
    assert len((ROOT / "cpp/bindings/module.cpp").read_text(encoding="utf-8").splitlines()) <= 40


@pytest.mark.parametrize("source", files("cpp/src", suffixes=".cpp"), ids=lambda path: path.stem)
def test_every_core_source_has_its_tests(source: Path) -> None:
    # The two sources of a platform header share one test.
    relative = Path(re.sub(r"/platform/(linux|posix)/", "/platform/", str(source.relative_to(ROOT / "cpp/src"))))
    test = ROOT / "tests/cpp" / relative.with_name(f"{source.stem}_test.cpp")
    assert test.is_file()
    assert re.search(r"\bTEST(_F|_P)?\(", test.read_text(encoding="utf-8"))


def enumerators(header: str, name: str) -> list[str]:
    """Return the names in an `enum class` of the core, in order."""
    text = (ROOT / "cpp/include/peercore" / header).read_text(encoding="utf-8")
    enum = re.search(rf"enum class {name}\b[^{{]*\{{(.*?)\}};", text, re.DOTALL)
    assert enum is not None
    return re.findall(r"(\w+)\s*(?:=\s*\d+\s*)?(?:,|$)", re.sub(r"//.*", "", enum[1]))


@pytest.mark.parametrize(
    ("header", "name", "repeated"),
    [
        ("node/node.hpp", "Hold", Hold),
        ("onion/packet.hpp", "Kind", Kind),
        ("registry/change_log.hpp", "Kind", shared_log.Kind),
        ("registry/change_log.hpp", "Guard", shared_log.Guard),
    ],
)
def test_numbers_that_python_repeats_are_those_of_the_core(header: str, name: str, repeated: type) -> None:
    numbers = {number: known for known, number in vars(repeated).items() if known.isupper()}
    assert [numbers[number].lower() for number in range(len(numbers))] == enumerators(header, name)


def test_error_table_covers_every_error_code() -> None:
    codes = set(enumerators("base/errc.hpp", "Errc"))
    cases = set(re.findall(r"case Errc::(\w+):", (ROOT / "cpp/bindings/base/errors.cpp").read_text(encoding="utf-8")))
    assert codes
    assert cases == codes


def test_lines_stay_readable() -> None:
    paths = files("cpp", "python", "tests", "benchmarks", suffixes=".cpp .hpp .py .pyi .cmake .txt .md")
    assert len(paths) > 1000
    # A row of a Markdown table is one line, however long.
    assert matches(re.compile(rf"^(?!\|).{{{LONGEST_LINE + 1}}}"), paths) == []


# Lowest first. A package imports only from the layers before its own.
LAYERS = [
    {"_core", "base"},
    {"asgi", "cbor", "compat", "identity", "originals", "roles"},
    {"dht", "outbox", "postgres", "ratelimit", "sealing", "signed", "wire"},
    {"pool", "queue"},
    {"transports"},
    {"node"},
    {"members"},
    {"bandwidth", "groups", "mailbox", "registry", "topics"},
    {"discovery", "http_dht", "onion"},
    {"agents", "routing"},
    {"multi_hop"},
    {"mesh", "overlay", "services"},
    {"errors", "metrics", "spaces", "tasks"},
    {"bench"},
    {"demo"},
    {"cli"},
]
EXPORTED = {"Identity": "identity", "Mesh": "mesh", "Message": "node", "Node": "node", "Relay": "node"}
# Released names that lead upwards: `node.onion`, and v1.2's module attributes, which callers patch.
UPWARDS = {("node/node.py", "onion"), ("ratelimit/dependency.py", "services"), ("routing/stack.py", "services")}
UPWARDS |= {("base/monitored.py", "metrics")}  # only below `run --metrics`
UPWARDS |= {("mesh/gateway/app.py", "metrics")}  # only from `mesh.asgi_app`


@cache
def imported_names(path: Path) -> set[str]:
    """Return the dotted names of peercore that a file imports, also inside functions and for annotations."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.ImportFrom):
            assert not node.level, f"{path} has a relative import, which these tests cannot follow"
            names |= {f"{node.module}.{each.name}" for each in node.names}
        elif isinstance(node, ast.Import):
            names |= {each.name for each in node.names}
    return {name for name in names if name.startswith("peercore.")}


def imported_packages(path: Path) -> set[str]:
    """Return the packages of peercore that a file imports."""
    found = {name.split(".")[1] for name in imported_names(path)}
    return {EXPORTED.get(name, name) for name in found}


def test_packages_import_only_downwards() -> None:
    package = ROOT / "python/peercore"
    layer = {name: number for number, names in enumerate(LAYERS) for name in names}
    upwards = set()
    for path in package.rglob("*.py"):
        own = path.relative_to(package).parts[0].removesuffix(".py")
        for other in imported_packages(path) - {own, "_core", "__version__"} if not own.startswith("__") else ():
            if layer.get(other, len(LAYERS)) >= layer[own]:
                upwards.add((str(path.relative_to(package)), other))
    assert upwards == UPWARDS


def imports_within(package: str) -> dict[str, set[str]]:
    """Return each module of a package with those of the package that it imports, all by their names within it."""
    folder, prefix = ROOT / "python/peercore" / package, f"peercore.{package}."
    paths = {".".join(path.relative_to(folder).with_suffix("").parts): path for path in folder.rglob("*.py")}
    paths = {name.removesuffix(".__init__"): path for name, path in paths.items()}

    def module_of(name: str) -> str:
        return name if name in paths else module_of(name.rpartition(".")[0] or "__init__")

    def imported(path: Path) -> set[str]:
        homes = {"peercore.Mesh": "peercore.mesh.mesh", "peercore.Node": "peercore.node.node"}
        names = {homes.get(each, each) for each in imported_names(path)}
        return {module_of(each.removeprefix(prefix)) for each in names if f"{each}.".startswith(prefix)}

    return {name: imported(path) for name, path in paths.items()}


def circle_in(imports: dict[str, set[str]]) -> list[str]:
    """Return modules of which each imports the next, and the last is the first again. Without any, return []."""
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        return error.args[1][::-1]
    return []


PACKAGES = sorted(path.parent.name for path in ROOT.glob("python/peercore/*/__init__.py"))
# The imports that close a circle which no move cuts. They are only for annotations.
CIRCLES = {
    # An endpoint and its connections call each other. They need two modules, so that only a handshake imports qh3.
    "transports": [("quic.connection", "quic.endpoint")],
}


@pytest.mark.parametrize("package", PACKAGES)
def test_no_imports_form_a_circle(package: str) -> None:
    imports = imports_within(package)
    for module, imported in CIRCLES.get(package, ()):
        assert circle_in(imports)
        imports[module].remove(imported)
    assert circle_in(imports) == []


def test_the_manual_maps_every_package() -> None:
    page = (ROOT / "docs/internals/layout.md").read_text(encoding="utf-8")
    table = page.partition("## The package's folders")[2].partition("\n## ")[0]
    assert sorted(re.findall(r"`(\w+)/`", table)) == PACKAGES


def test_a_circle_through_an_annotation_is_found() -> None:
    imports = imports_within("mesh")
    assert "mesh" in imports["tasks.task"]  # only for an annotation
    imports["tasks.worker"].add("tasks.task")
    assert {"tasks.worker", "tasks.task", "mesh"} <= set(circle_in(imports))


# The modules and folders of mesh/, lowest first. `tasks.task` is the class for users, whose tasks get the whole mesh.
MESH_LAYERS = [
    {"__init__", "errors", "names"},
    {"statements"},
    {"folder", "naming"},
    {"checked", "roster"},
    {"access"},
    {"member_list"},
    {"ticket", "uses", "visitors"},
    {"address_book", "coupling", "groups", "guard", "hubs", "knocking", "roster_sync", "topics"},
    {"door", "mail", "spaces", "survey", "tasks"},
    {"agents", "wake"},
    {"gateway", "participant", "servers"},
    {"shutdown"},
    {"delegated", "mesh"},
    {"sync_functions", "sync_parts", "tasks.task"},
    {"sync_mesh"},
]


def test_parts_of_the_mesh_import_only_downwards() -> None:
    layer = {name: number for number, names in enumerate(MESH_LAYERS) for name in names}
    imports = imports_within("mesh")
    part = {module: module if module in layer else module.partition(".")[0] for module in imports}
    assert set(part.values()) == layer.keys()
    crossing = [(own, other) for own in imports for other in imports[own] if part[own] != part[other]]
    assert [(own, other) for own, other in crossing if layer[part[other]] >= layer[part[own]]] == []


def test_the_mesh_reads_one_clock_and_draws_from_one_source() -> None:
    packages = ("base", "outbox", "transports", "node", "members", "groups", "mailbox", "topics", "agents", "mesh")
    other_ways = re.compile(
        r"\btime\.(time|monotonic|perf_counter|clock_gettime)|\.(utc)?now\(timezone|\burandom\b"
        r"|^\s*(import (random|secrets|uuid)\b|from (time|secrets) import|from (random|uuid) import (?!Random$|UUID$))"
    )
    found = matches(other_ways, files(*(f"python/peercore/{name}" for name in packages), suffixes=".py"))
    # The name of a temporary file decides nothing, and v1.2's services write such files without importing `random`.
    assert {Path(line.split(":")[0]).name for line in found} == {"clock.py", "randomness.py", "atomic_file.py"}


def test_no_folder_is_crowded() -> None:
    sizes = Counter(path.parent for path in files("cpp", "python", "tests", suffixes=".cpp .hpp .py"))
    assert {folder: size for folder, size in sizes.items() if size > MAX_FILES} == {}


def test_nothing_cites_what_a_reader_cannot_open() -> None:
    citation = re.compile(
        r"\b(contract[ ,/]+(section|part|[A-Z]|\w+_\w+)|the contract|faults? (B-)?[FMP]?\d|issue \d)", re.I
    )
    assert matches(citation, files("cpp", "python", "docs", suffixes=".cpp .hpp .py .pyi .md")) == []
