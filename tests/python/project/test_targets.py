"""Every test belongs to a target that CI or the release check runs."""

import itertools
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from privileges import run_privileged

from peercore import _core
from tests.plugins import quick_files, sampled

ROOT = Path(__file__).parents[3]
TESTS = [path for path in (ROOT / "tests").rglob("*.py") if not path.is_relative_to(ROOT / "tests/data")]


@pytest.fixture(scope="module")
def commands():
    """The commands behind the test targets of `.ci/run`, each as a list of words. The POSIX build does not count."""
    targets = re.findall(r"stage [^#&\n]* make (test(?!-posix)[a-z-]*)", (ROOT / ".ci/run").read_text())
    printed = subprocess.check_output(["make", "-n", *targets], cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)
    return [shlex.split(line) for line in printed.replace("\\\n", "").splitlines() if re.search(r"(py|c)test ", line)]


def last_value(words, option):
    return [value for name, value in itertools.pairwise(words) if name == option][-1]


def is_chosen(words, file, markers):
    files = [word for word in words if word.startswith("tests/")]
    if (quick_files.__name__ in words and quick_files.has_no_quick_test(ROOT / file)) or (files and file not in files):
        return False
    expression = last_value(words, "-m")
    return eval(expression, {name: name in markers for name in re.findall(r"\w+", expression)})


def test_a_python_test_runs_with_any_markers_that_its_file_uses(commands, pytestconfig):
    known = {re.match(r"\w+", line)[0] for line in pytestconfig.getini("markers")}
    runs = [words for words in commands if "pytest" in words]
    for path in (each for each in TESTS if each.name.startswith("test_")):
        text, file = path.read_text(encoding="utf-8"), str(path.relative_to(ROOT))
        of_all = set(re.findall(r"mark\.(\w+)", "".join(re.findall(r"^pytestmark = .*", text, re.MULTILINE)[-1:])))
        of_some = known.intersection(re.findall(r"mark\.(\w+)", text)) | {"integration"}
        if "sampled" in of_some:
            of_some.add("extended")
        for count in range(len(of_some) + 1):
            for markers in itertools.combinations(of_some, count):
                assert any(is_chosen(words, file, {*of_all, *markers}) for words in runs), (file, markers)


def test_no_test_or_marker_is_in_a_file_that_the_targets_do_not_search():
    hidden = re.compile(r"^(async )?def test_|mark\.(released|outside|libp2p|soak)", re.MULTILINE)
    helpers = [path for path in TESTS if not path.name.startswith("test_")]
    assert [path for path in helpers if hidden.search(path.read_text(encoding="utf-8"))] == []


def test_each_target_runs_the_cpp_tests_that_the_one_before_leaves_out(commands):
    quick, integration, extended = (words for words in commands if ".ci/ctest" in words)
    assert last_value(quick, "-E") == last_value(integration, "-R")
    assert last_value(integration, "-E") == last_value(extended, "-R")


def test_a_sample_has_every_value_of_every_parameter_or_the_given_size():
    cases = [{"a": a, "b": b, "c": c} for a, b, c in itertools.product("wxyz", ([], [1]), range(3))]
    chosen = [cases[index] for index in sampled.sample(cases)]
    assert len(chosen) == 4
    assert all(value in [each[name] for each in chosen] for case in cases for name, value in case.items())
    first, second = (cases[index] for index in sampled.sample(cases, 2))
    assert all(first[name] != second[name] for name in "abc")
    assert sampled.sample(cases[:1], 2) == [0]


def test_the_cpp_tests_print_a_failure_but_no_line_for_a_pass(tmp_path):
    tests = [f"add_test(good{number} true)" for number in range(30)]
    tests.append('add_test(bad sh -c "echo the cause; exit 1")')
    (tmp_path / "CTestTestfile.cmake").write_text("\n".join(tests))
    environment = {**os.environ, "JOBS": "2"}
    done = subprocess.run([ROOT / ".ci/ctest", tmp_path], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert "the cause" in done.stdout
    assert "1 tests failed out of 31" in done.stdout
    assert "good" not in done.stdout


def test_every_simulation_and_fuzzer_is_built():
    for path in [*ROOT.glob("tests/sim/*_test.cpp"), *ROOT.glob("tests/fuzz/*_fuzz.cpp")]:
        assert path.name.removesuffix("_fuzz.cpp") in re.split(r"[\s()]", path.with_name("CMakeLists.txt").read_text())


def test_every_folder_of_bindings_has_tests_that_the_sanitizers_run():
    rule = "show: ; @$(foreach each,$(BINDINGS),echo $(each) $(filter $(SANITIZED),$(call tests_of,$(each)));)"
    command = ["make", "--eval", rule, "show"]
    printed = subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)
    tests = {bindings: folders for bindings, *folders in map(str.split, printed.splitlines())}
    assert tests.keys() == {path.parent.name for path in ROOT.glob("cpp/bindings/*/*.cpp")}
    assert all(tests.values())
    for folder in itertools.chain(*tests.values()):
        assert any((ROOT / folder).glob("test_*.py")), folder


def test_the_tests_run_with_the_assertions_of_the_core_and_other_programs_without():
    assert _core.ASSERTIONS_ENABLED
    program = "from peercore import _core; print(_core.ASSERTIONS_ENABLED)"
    printed = subprocess.check_output(["env", "-u", "PEERCORE_ASSERTIONS", sys.executable, "-c", program])
    assert printed == b"False\n"


@pytest.mark.parametrize(("required", "outcome"), [("", pytest.skip), ("1", pytest.fail)])
def test_a_missing_privilege_skips_a_test_except_in_ci(monkeypatch, required, outcome):
    monkeypatch.setenv("PEERCORE_REQUIRE_PRIVILEGES", required)
    with pytest.raises((pytest.skip.Exception, pytest.fail.Exception), match="permission denied") as raised:
        run_privileged("sh", "-c", "echo permission denied >&2; exit 1")
    assert raised.type is outcome.Exception


def test_a_quick_test_cannot_start_a_server():
    with pytest.raises(pytest.fail.Exception, match="needs the marker"):
        subprocess.run(["redis-server", "--version"], check=False)
