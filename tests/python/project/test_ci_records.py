"""CI skips a check or a link only if exactly the same inputs have been through it before, or were released."""

import os
import select
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.integration

SCRIPTS = Path(__file__).parents[3] / ".ci"
CHECK = "echo ran >>../runs"


class Clone:
    """A small repository with our scripts, and tools of its own in front of the system's."""

    def __init__(self, folder):
        self.root, self.folder = folder / "clone", folder
        shutil.copytree(SCRIPTS, self.root / ".ci", ignore=shutil.ignore_patterns("__pycache__"))
        for name in ("cpp/src/base/clock.cpp", "cpp/include/clock.hpp", "tests/cpp/clock_test.cpp", "Makefile"):
            self.write(name, name)
        self.write(".gitignore", "/build/\n")
        self.tool("dpkg-query", "echo libssl3 3.0.1")
        for name in ("c++", "ld", "cmake", "ctest"):  # the real ones take long to hash
            self.tool(name, "")
        self.environment = {"PATH": f"{folder}/tools:{os.environ['PATH']}", "PEERCORE_CI_CACHE": str(folder / "cache")}
        self.run("sh", "-c", "git init -q && git add .")

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        with (self.root / name).open("a") as file:
            file.write(text)

    def tool(self, name, script):
        (self.folder / "tools").mkdir(exist_ok=True)
        (self.folder / "tools" / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.folder / "tools" / name).chmod(0o755)

    def run(self, *command):
        return subprocess.run(command, cwd=self.root, env=self.environment, capture_output=True, text=True, check=False)

    def check(self, script=CHECK):
        return self.run(".ci/unless-passed", "sh", "-c", script)

    def commit(self):
        self.run("sh", "-c", "git add . && git -c user.name=a -c user.email=a@example.org commit -qm change")

    def release(self):
        self.commit()
        self.write(".ci/releases", f"1.0.0 {self.run('git', 'rev-parse', 'HEAD').stdout}")

    def runs(self):
        return len((self.folder / "runs").read_text().split())


@pytest.fixture
def clone(tmp_path):
    return Clone(tmp_path)


def test_a_check_is_skipped_in_another_clone_after_changes_that_it_cannot_see(clone):
    assert "Skipped" not in clone.check().stdout
    clone.root = clone.root.rename(clone.folder / "another")
    for name in ("python/peercore/node.py", "tests/python/test_node.py", "docs/index.md", "README.md", "build/a.o"):
        clone.write(name, "changed")
    skipped = clone.check()
    assert (skipped.returncode, clone.runs()) == (0, 1)
    assert skipped.stdout.startswith(f"Skipped: `sh -c {CHECK}` passed on exactly these inputs")


CHANGES = {
    "source": lambda clone: clone.write("cpp/src/base/clock.cpp", " "),
    "header": lambda clone: clone.write("cpp/include/clock.hpp", " "),
    "test": lambda clone: clone.write("tests/cpp/clock_test.cpp", " "),
    "new data": lambda clone: clone.write("tests/data/vector.bin", ""),
    "unknown kind of file": lambda clone: clone.write("settings.ini", ""),
    "deleted source": lambda clone: (clone.root / "cpp/src/base/clock.cpp").unlink(),
    "renamed source": lambda clone: clone.run("git", "mv", "cpp/src/base/clock.cpp", "cpp/src/base/clocks.cpp"),
    "Makefile": lambda clone: clone.write("Makefile", " "),
    "script": lambda clone: clone.write(".ci/fuzz", " "),
    "compiler flags": lambda clone: clone.environment.update(CXXFLAGS="-O0"),
    "sanitizer options": lambda clone: clone.environment.update(ASAN_OPTIONS="detect_leaks=0"),
    "variable of the Makefile": lambda clone: clone.environment.update(FUZZ_S="1"),
    "compiler": lambda clone: clone.tool("clang++-22", "another"),
    "cmake": lambda clone: clone.tool("cmake", "another"),
    "library": lambda clone: clone.tool("dpkg-query", "echo libssl3 3.0.2"),
    "no list of libraries": lambda clone: clone.tool("dpkg-query", "exit 1"),
    "no repository": lambda clone: shutil.rmtree(clone.root / ".git"),
    "no records": lambda clone: clone.environment.update(PEERCORE_CI_RECORDS=str(clone.folder / "empty")),
}


@pytest.mark.parametrize("change", CHANGES)
def test_each_kind_of_change_runs_a_check_again(clone, change):
    clone.check()
    CHANGES[change](clone)
    assert (clone.check().returncode, clone.runs()) == (0, 2)


def run_ci(clone, *arguments, failing="nothing"):
    """Run CI with a `make` that fails for one target. Return the exit code, and the targets in their order."""
    clone.tool("make", f'echo "$1" >>../targets; [ "$1" != {failing} ]')
    (clone.folder / "targets").write_text("")
    (clone.root / ".ci/unless-passed").write_text('#!/bin/bash\nexec "$@"')
    return clone.run(".ci/run", *arguments).returncode, (clone.folder / "targets").read_text().split()


@pytest.mark.parametrize("arguments", [[], ["--release"]])
def test_the_quick_tests_run_first(clone, arguments):
    assert run_ci(clone, *arguments, failing="test") == (1, ["prepare-ci", "test"])


def test_only_the_release_check_sanitizes_fuzzes_and_checks_the_port(clone):
    slow = {"test-extended", "sanitize-address", "sanitize-python", "fuzz", "test-posix", "check-macos"}
    assert slow.isdisjoint(run_ci(clone)[1])
    assert slow <= set(run_ci(clone, "--release")[1])


def test_a_release_check_resumes_at_the_stage_that_failed(clone):
    _, until_failure = run_ci(clone, "--release", failing="bench-guard")
    code, resumed = run_ci(clone, "--release")
    assert (code, resumed[:3]) == (0, ["prepare-ci", "test", "bench-guard"])
    _, complete = run_ci(clone, "--release")
    assert sorted(complete) == sorted(until_failure + resumed[3:])


def test_a_release_check_starts_again_after_any_change(clone):
    run_ci(clone, "--release", failing="dist")
    clone.write("docs/index.md", "changed")
    assert "sim" in run_ci(clone, "--release", failing="dist")[1]


def test_without_a_record_only_the_release_check_repeats_what_was_released(clone):
    clone.release()
    for name in ("python/peercore/node.py", "pyproject.toml", "tests/data/release_1_0_0/surface.lines"):
        clone.write(name, "changed")
    assert clone.check().stdout.endswith("has the sources of the last release\n")
    clone.environment["PEERCORE_CI_ALL"] = "1"
    assert (clone.check().returncode, clone.runs()) == (0, 1)


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("change", ["header", "new data", "deleted source", "Makefile"])
def test_a_change_since_the_release_is_checked_whatever_the_last_commit_changed(clone, change, is_committed):
    clone.release()
    CHANGES[change](clone)
    if is_committed:
        clone.commit()
        clone.write("python/peercore/node.py", "changed")
        clone.commit()
    assert (clone.check().returncode, clone.runs()) == (0, 1)


@pytest.mark.parametrize(
    "spoil", ["rm -rf .git", "echo >.git/index", "rm -rf .git; git init -q ..; echo '*' >.gitignore"]
)
def test_nothing_is_skipped_where_git_lists_no_sources(clone, spoil):
    clone.run("sh", "-c", spoil)
    assert [clone.check().returncode for _ in range(2)] == [0, 0]
    assert clone.runs() == 2


TIDIED = {
    "cpp/src/base/clock.cpp": '#include "clock.hpp"\n#include "units.hpp"\n',
    "cpp/src/base/timer.cpp": '#include "clock.hpp"\n#include "units.hpp"\n',
    "tests/cpp/clock_test.cpp": '#include "clock.hpp"\n',
}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("README.md", []),
        ("cpp/src/base/timer.cpp", ["timer.cpp"]),
        ("cpp/include/clock.hpp", ["clock.cpp", "clock_test.cpp"]),
        ("cpp/include/units.hpp", ["clock.cpp"]),
        (".clang-tidy", ["clock.cpp", "clock_test.cpp", "timer.cpp"]),
    ],
)
def test_clang_tidy_reads_all_code_that_differs_from_the_release(clone, changed, expected):
    for name, text in TIDIED.items():
        (clone.root / name).write_text(text)
    for name in ("cpp/include/units.hpp", ".clang-tidy", "tests/lint/module.modulemap", "tests/lint/core.hpp"):
        clone.write(name, f"// {name}\n")
    for name in ("benchmarks/README.md", "build/tidy/compile_commands.json", "build/tidy/posix/compile_commands.json"):
        clone.write(name, "")
    clone.tool("python", "")
    clone.tool("clang-tidy", "")
    (clone.folder / "bin").symlink_to("tools")
    clone.environment |= {"VENV": "..", "CLANG": "22", "JOBS": "1", "DEBIAN_BUILD": ""}
    clone.release()
    clone.write(changed, "// changed\n")
    done = clone.run(".ci/tidy", *TIDIED)
    assert done.returncode == 0, done.stderr
    assert sorted(Path(each).name for each in done.stdout.split() if each in TIDIED) == expected


def test_a_clone_without_a_release_s_commit_is_told_how_to_get_it(clone):
    done = clone.run(".ci/build-release", "0.14.0")
    assert (done.returncode, "git fetch --unshallow" in done.stdout) == (1, True)


def test_a_cache_that_cannot_be_written_fails_nothing(clone):
    (clone.folder / "cache").touch()
    done = clone.check()
    assert (done.returncode, "is not kept" in done.stderr) == (0, True)


def test_a_signal_to_the_run_ends_its_stage(clone):
    os.mkfifo(clone.folder / "pipe")  # the stage is its only writer, so end-of-file means that the stage has ended
    stage = os.open(clone.folder / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    clone.tool("make", "exec 3>../pipe; echo started; exec sleep 200")
    with subprocess.Popen([".ci/run"], cwd=clone.root, env=clone.environment, stdout=subprocess.PIPE, text=True) as run:
        next(line for line in run.stdout if line == "started\n")
        run.terminate()
        assert select.select([stage], [], [], 60)[0]
        assert os.read(stage, 1) == b""
        os.close(stage)
        run.stdout.read()
    assert run.returncode == 130


def test_another_command_is_another_check(clone):
    clone.check()
    clone.check(f"{CHECK} # with other arguments")
    assert clone.runs() == 2


def test_a_failure_is_not_recorded(clone):
    assert [clone.check(f"{CHECK}; exit 3").returncode for _ in range(2)] == [3, 3]
    assert clone.runs() == 2


def test_a_pass_is_not_recorded_if_a_source_changed_meanwhile(clone):
    for _ in range(2):
        (clone.root / "Makefile").write_text("before")
        clone.check(f"{CHECK}; echo after >Makefile")
    assert clone.runs() == 2


def test_the_extension_is_linked_again_only_for_other_inputs(clone):
    clone.tool("linker", f'[ "$1" != --version ] || exec cat ../version; {CHECK}; cat build/a.o >"$3"')
    clone.write("../version", "16.1")
    clone.write("build/a.o", "first")

    def link(*flags):
        (clone.root / "build/_core.abi.so").unlink(missing_ok=True)
        assert (
            clone.run(".ci/cached-link", "linker", "-flto", "-o", "build/_core.abi.so", "build/a.o", *flags).stderr
            == ""
        )
        return (clone.root / "build/_core.abi.so").read_text(), clone.runs()

    assert link() == link() == ("first", 1)
    assert link("-O0") == ("first", 2)
    clone.write("build/a.o", " and second")
    assert link() == ("first and second", 3)
    clone.tool("dpkg-query", "echo libc6 2.41")
    assert link() == ("first and second", 4)
    clone.write("../version", ".1")
    assert link() == ("first and second", 5)
    for entry in (clone.folder / "cache/links").iterdir():
        entry.write_bytes(b"")
    assert link() == link() == ("first and second", 6)
