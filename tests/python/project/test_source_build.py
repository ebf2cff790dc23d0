"""The CMake build finds its libraries on other distributions, says what is missing, and respects the memory limit."""

import os
import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
GIB = 2**30


def write_files(root, files):
    for name, content in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{content}\n")


def configure(build, *options, **environment):
    command = ["cmake", "-G", "Ninja", "-S", ROOT, "-B", build, "-DPEERCORE_PYTHON=OFF", "-DPEERCORE_TESTS=OFF"]
    return subprocess.run([*command, *options], env=os.environ | environment, capture_output=True, text=True)


def cached(build, name):
    return Path(re.search(rf"^{name}:\w+=(.*)", (build / "CMakeCache.txt").read_text(), re.MULTILINE)[1])


def zstd_header(major, minor, release):
    parts = {"MAJOR": major, "MINOR": minor, "RELEASE": release}
    return "\n".join(f"#define ZSTD_VERSION_{name}    {number}" for name, number in parts.items())


@pytest.mark.integration
def test_one_error_lists_all_that_is_missing_or_too_old(tmp_path):
    headers = {
        "include/zstd.h": zstd_header(1, 4, 4),
        "include/sqlite3.h": '#define SQLITE_VERSION        "3.26.0"',
        "include/openssl/ssl.h": "",
        "include/openssl/opensslv.h": "# define OPENSSL_VERSION_NUMBER  0x101010bfL",
    }
    write_files(tmp_path, headers)

    result = configure(tmp_path / "build", f"-DCMAKE_PREFIX_PATH={tmp_path}", "-DCMAKE_DISABLE_FIND_PACKAGE_asio=ON")

    assert result.stderr.count("CMake Error") == 1
    assert "OpenSSL 1.1.1k is too old: 3.0 or later is required" in result.stderr
    assert "zstd 1.4.4 is too old: 1.4.8 or later is required" in result.stderr
    assert "SQLite3 3.26.0 is too old: 3.34 or later is required" in result.stderr
    assert "asio was not found" in result.stderr
    assert "apt-get install libssl-dev libzstd-dev libsqlite3-dev libasio-dev\n" in result.stderr
    assert "dnf install openssl-devel libzstd-devel sqlite-devel asio-devel\n" in result.stderr


def test_without_a_compiler_the_error_names_the_packages_of_the_dockerfile(tmp_path):
    result = configure(tmp_path, CXX="no-such-compiler -pthread")

    assert result.stderr.count("CMake Error") == 1
    assert "a C++ compiler was not found (looked for no-such-compiler)" in result.stderr
    packages = re.search(r"apt-get update\s+apt-get install (.*)", result.stderr)[1].split()
    assert " ".join(sorted(packages)) in (ROOT / "docs/services/install.md").read_text()


def test_uv_watches_every_source_of_the_package():
    patterns = re.findall(r'{ file = "(.+?)" }', (ROOT / "pyproject.toml").read_text())
    watched = {path for pattern in patterns for path in ROOT.glob(pattern)}

    sources = [ROOT / "pyproject.toml", ROOT / "CMakeLists.txt", *ROOT.glob("cpp/**/*"), *ROOT.glob("python/**/*")]
    for source in filter(Path.is_file, sources):
        assert source in watched or "__pycache__" in source.parts


@pytest.mark.integration
def test_zstd_is_found_under_a_prefix_without_cmake_files(tmp_path):
    write_files(tmp_path, {"include/zstd.h": zstd_header(1, 4, 8), "lib/libzstd.so": ""})

    result = configure(tmp_path / "build", CMAKE_PREFIX_PATH=str(tmp_path))

    assert result.returncode == 0, result.stderr
    assert cached(tmp_path / "build", "zstd_LIBRARY") == tmp_path / "lib/libzstd.so"


@pytest.mark.integration
@pytest.mark.parametrize(("flag", "chosen"), [("-fPIC", "libsodium.a"), ("-fno-pic", "libsodium.so")])
def test_libsodium_is_static_if_its_archive_can_be_part_of_a_module(tmp_path, flag, chosen):
    source = "extern int state; int* address() { return &state; }"
    write_files(tmp_path, {"lib/libsodium.so": "", "sodium.cpp": source})
    subprocess.run(["c++", flag, "-c", "sodium.cpp"], cwd=tmp_path, check=True)
    subprocess.run(["ar", "rc", "lib/libsodium.a", "sodium.o"], cwd=tmp_path, check=True)

    result = configure(tmp_path / "build", CMAKE_PREFIX_PATH=str(tmp_path))

    assert result.returncode == 0, result.stderr
    assert cached(tmp_path / "build", "sodium_LIBRARY") == tmp_path / "lib" / chosen


@pytest.mark.parametrize(
    ("cgroup", "limits", "jobs"),
    [
        pytest.param("0::/", {"memory.max": "max"}, 15, id="no limit"),
        pytest.param("0::/", {"memory.max": 4 * GIB}, 3, id="container"),
        pytest.param("0::/", {"memory.max": 64 * GIB}, 15, id="limit above the host's memory"),
        pytest.param("0::/", {"memory.max": GIB // 2}, 1, id="less than one job needs"),
        pytest.param("0::/pod/build", {"pod/memory.max": 3 * GIB, "pod/build/memory.max": "max"}, 2, id="ancestor"),
        pytest.param("4:memory:/docker/1f", {"memory/memory.limit_in_bytes": 4 * GIB}, 3, id="v1 container"),
        pytest.param("4:memory:/", {"memory/memory.limit_in_bytes": 2**63 - 4096}, 15, id="v1 without limit"),
    ],
)
def test_compiler_jobs_are_limited_by_memory(tmp_path, cgroup, limits, jobs):
    project = f"""
        cmake_minimum_required(VERSION 3.25)
        project(limited NONE)
        include("{ROOT}/cpp/cmake/MemoryLimit.cmake")
        available_memory(memory "{tmp_path}")
        limit_jobs_by_memory("${{memory}}")
    """
    meminfo = "MemTotal:       33554432 kB\nMemAvailable:   16777216 kB"
    write_files(tmp_path, {"CMakeLists.txt": project, "proc/meminfo": meminfo, "proc/self/cgroup": cgroup})
    write_files(tmp_path / "sys/fs/cgroup", limits)

    subprocess.run(["cmake", "-G", "Ninja", "."], cwd=tmp_path, check=True)

    assert f"pool memory\n  depth = {jobs}\n" in (tmp_path / "CMakeFiles/rules.ninja").read_text()


@pytest.mark.integration
def test_every_compiler_runs_in_the_limited_pool(tmp_path):
    configure(tmp_path).check_returncode()

    statements = (tmp_path / "build.ninja").read_text().split("\n\n")
    compilations = [statement for statement in statements if ": CXX_COMPILER__" in statement]
    assert compilations
    assert all("pool = memory" in statement for statement in compilations)


@pytest.mark.integration
@pytest.mark.skipif(os.cpu_count() == 1, reason="one core needs no limit")
def test_link_time_optimization_is_limited_by_memory(tmp_path):
    project = f"""
        cmake_minimum_required(VERSION 3.25)
        project(limited CXX)
        set(CMAKE_INTERPROCEDURAL_OPTIMIZATION ON)
        include("{ROOT}/cpp/cmake/MemoryLimit.cmake")
        limit_jobs_by_memory(1500)
        add_library(limited MODULE limited.cpp)
        target_link_options(limited PRIVATE -v -flto-partition=max)
    """
    write_files(tmp_path, {"CMakeLists.txt": project, "limited.cpp": "int one() { return 1; } int two() { return 2; }"})
    subprocess.run(["cmake", "-G", "Ninja", "-DCMAKE_CXX_COMPILER=g++", "."], cwd=tmp_path, check=True)

    output = subprocess.check_output(["ninja"], cwd=tmp_path, text=True)

    assert "-fltrans" in output
    assert "\nmake " not in output  # GCC starts its parallel jobs through make
