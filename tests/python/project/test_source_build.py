"""The CMake build finds its libraries on other systems, says what is missing, and respects the memory limit."""

import os
import re
import subprocess
import sys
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


@pytest.mark.extended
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


@pytest.mark.extended
@pytest.mark.integration
def test_an_old_compiler_gets_one_message_that_suggests_no_package(tmp_path):
    result = configure(tmp_path, CXX="g++", CXXFLAGS="-U__GNUC__ -D__GNUC__=14")

    assert result.stderr.count("CMake Error") == 1
    assert re.search(r"GCC 14\.[\d.]+ is too old: 16 or later is required", result.stderr)
    assert "install.md#the-toolchain" in result.stderr
    assert "apt-get" not in result.stderr


APPLE_SDK = {
    "sdk/include/zlib.h": "",
    "sdk/lib/libz.tbd": "",
    "sdk/include/sqlite3.h": "",
    "sdk/lib/libsqlite3.tbd": "",
}
HOMEBREW = {
    **{f"brew/include/{name}": "" for name in ("asio.hpp", "sodium.h", "libdeflate.h")},
    **{f"brew/lib/{name}": "" for name in ("libsodium.a", "libsodium.dylib", "libdeflate.dylib", "libzstd.dylib")},
    **{
        f"brew/opt/openssl@3/{name}": ""
        for name in ("include/openssl/ssl.h", "lib/libssl.dylib", "lib/libcrypto.dylib")
    },
    **{f"brew/opt/sqlite/{name}": "" for name in ("include/sqlite3.h", "lib/libsqlite3.dylib")},
    "brew/include/zstd.h": zstd_header(1, 5, 7),
}


def configure_for_macos(root, *options, version=14, **environment):
    """Configure with this machine's compiler, and with only the libraries and the `brew` command under `root`."""
    write_files(root, {**APPLE_SDK, "bin/brew": f"#!/bin/sh\necho {root}/brew"})
    (root / "bin/brew").chmod(0o755)
    settings = {
        "SYSTEM_NAME": "Darwin",
        "SYSTEM_VERSION": "23.0",
        "SYSTEM_PREFIX_PATH": root / "sdk",
        "CXX_FLAGS": f"-D__ENVIRONMENT_MAC_OS_X_VERSION_MIN_REQUIRED__={version}0000",
        "TRY_COMPILE_TARGET_TYPE": "STATIC_LIBRARY",
        "INSTALL_NAME_TOOL": "true",
        "FIND_ROOT_PATH": root,
        "FIND_ROOT_PATH_MODE_INCLUDE": "ONLY",
        "FIND_ROOT_PATH_MODE_LIBRARY": "ONLY",
    }
    defines = [f"-DCMAKE_{name}={value}" for name, value in settings.items()]
    return configure(root / "build", *defines, *options, HOMEBREW_PREFIX="", **environment)


@pytest.mark.extended
@pytest.mark.integration
def test_on_macos_the_error_names_the_brew_command_after_which_the_build_is_configured(tmp_path):
    refused = configure_for_macos(tmp_path)
    assert refused.stderr.count("CMake Error") == 1
    assert "only Apple's SQLite3 was found" in refused.stderr
    assert "brew install openssl@3 zstd sqlite libsodium libdeflate asio\n" in refused.stderr
    assert "apt-get" not in refused.stderr

    write_files(tmp_path, HOMEBREW)
    result = configure_for_macos(tmp_path)

    assert result.returncode == 0, result.stderr
    assert cached(tmp_path / "build", "SQLite3_LIBRARY") == tmp_path / "brew/opt/sqlite/lib/libsqlite3.dylib"
    assert cached(tmp_path / "build", "SQLite3_INCLUDE_DIR") == tmp_path / "brew/opt/sqlite/include"
    assert cached(tmp_path / "build", "sodium_LIBRARY") == tmp_path / "brew/lib/libsodium.dylib"


@pytest.mark.extended
@pytest.mark.integration
def test_on_macos_the_users_prefix_comes_before_homebrew(tmp_path):
    write_files(tmp_path, {**HOMEBREW, "own/include/sqlite3.h": "", "own/lib/libsqlite3.dylib": ""})

    configure_for_macos(tmp_path, CMAKE_PREFIX_PATH=str(tmp_path / "own")).check_returncode()

    assert cached(tmp_path / "build", "SQLite3_LIBRARY") == tmp_path / "own/lib/libsqlite3.dylib"


@pytest.mark.extended
@pytest.mark.integration
def test_an_old_macos_and_a_macos_wheel_are_refused(tmp_path):
    write_files(tmp_path, HOMEBREW)

    assert "macOS 14 or later is required" in configure_for_macos(tmp_path, version=13).stderr
    assert "there is no macOS wheel" in configure_for_macos(tmp_path, "-DPEERCORE_PORTABLE=ON").stderr


@pytest.mark.extended
@pytest.mark.integration
def test_pip_makes_the_posix_build_only_while_it_is_asked_for(tmp_path):
    def is_posix(*settings, **environment):
        compile_nothing = ["cmake.define.PEERCORE_PYTHON=OFF", "build.tool-args=-n"]
        options = [f"-C{each}" for each in (f"build-dir={tmp_path}/build", *compile_nothing, *settings)]
        command = [sys.executable, "-m", "pip", "wheel", "--no-build-isolation", "--no-deps", "-w", tmp_path]
        others = {name: value for name, value in os.environ.items() if name != "PEERCORE_POSIX"}
        subprocess.run([*command, *options, ROOT], env=others | environment, check=True)
        return str(cached(tmp_path / "build", "PEERCORE_POSIX")) == "ON"

    assert is_posix(PEERCORE_POSIX="ON")
    assert not is_posix()
    assert is_posix("cmake.define.PEERCORE_POSIX=ON")


def test_uv_watches_every_source_of_the_package():
    patterns = re.findall(r'{ file = "(.+?)" }', (ROOT / "pyproject.toml").read_text())
    watched = {path for pattern in patterns for path in ROOT.glob(pattern)}

    sources = [ROOT / "pyproject.toml", ROOT / "CMakeLists.txt", *ROOT.glob("cpp/**/*"), *ROOT.glob("python/**/*")]
    for source in filter(Path.is_file, sources):
        assert source in watched or "__pycache__" in source.parts


@pytest.mark.extended
@pytest.mark.integration
def test_zstd_is_found_under_a_prefix_without_cmake_files(tmp_path):
    write_files(tmp_path, {"include/zstd.h": zstd_header(1, 4, 8), "lib/libzstd.so": ""})

    result = configure(tmp_path / "build", CMAKE_PREFIX_PATH=str(tmp_path))

    assert result.returncode == 0, result.stderr
    assert cached(tmp_path / "build", "zstd_LIBRARY") == tmp_path / "lib/libzstd.so"


@pytest.mark.extended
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
        cmake_minimum_required(VERSION 4.4)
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


@pytest.mark.extended
@pytest.mark.integration
def test_every_compiler_runs_in_the_limited_pool(tmp_path):
    configure(tmp_path).check_returncode()

    statements = (tmp_path / "build.ninja").read_text().split("\n\n")
    compilations = [statement for statement in statements if ": CXX_COMPILER__" in statement]
    assert compilations
    assert all("pool = memory" in statement for statement in compilations)


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.skipif(os.cpu_count() == 1, reason="one core needs no limit")
def test_link_time_optimization_is_limited_by_memory(tmp_path):
    project = f"""
        cmake_minimum_required(VERSION 4.4)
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
