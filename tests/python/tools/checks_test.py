"""deploy/lint on a scratch repository, and the report of skipped tests."""

import os
import pathlib
import shutil
import subprocess
import sys

import pytest

SOURCE = pathlib.Path(os.environ["PARAMO_SOURCE"])
# bugprone-integer-division
BAD_HEADER = "inline double Half(int n) { return 1.0 * (n / 2); }\n"
GOOD_HEADER = "inline double Half(int n) { return n / 2.0; }\n"


def run(*command, **environment):
    return subprocess.run(command, env={**os.environ, **environment}, text=True,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def write(name, text):
    pathlib.Path(name).parent.mkdir(parents=True, exist_ok=True)
    pathlib.Path(name).write_text(text)


def git(*arguments):
    run("git", "-c", "user.name=test", "-c", "user.email=test@example.com",
        *arguments, GIT_CONFIG_GLOBAL=os.devnull).check_returncode()


def commit():
    git("add", ".")
    git("commit", "-m", "change")


def lint(*arguments, **environment):
    return run(SOURCE / "deploy/lint", "--root=.", "--build=build",
               "--cache=build/cache", "--release=release", *arguments,
               **environment)


@pytest.fixture
def repository(tmp_path, monkeypatch):
    """A released repository in which every file has findings."""
    pytest.importorskip("ruff", reason="the linters are not installed")
    if not shutil.which("clang-tidy-22"):
        pytest.skip("clang-tidy is not installed")
    monkeypatch.chdir(tmp_path)
    for name in (".clang-tidy", ".clang-format", ".gitignore", "ruff.toml",
                 "client/python/pyproject.toml"):
        write(name, (SOURCE / name).read_text())
    write("tests/old.py", "import os\n")
    write("common/old.h", BAD_HEADER)
    write("old.cc", "int   main() {}\n")
    write("CMakeLists.txt", "project(old CXX)\nadd_executable(old old.cc)\n")
    git("init")
    commit()
    git("tag", "release")


def test_a_released_file_stays_exempt_when_moved_and_rewritten(repository):
    git("mv", "tests/old.py", "moved.py")
    assert lint().returncode == 0
    commit()
    git("mv", "moved.py", "common/moved.py")
    commit()
    write("common/moved.py", "from sys import argv, path\n")
    commit()
    assert lint("common/moved.py").returncode == 0
    write("tests/old.py", "import os\n")
    assert "ruff failed" in lint().stdout


@pytest.mark.parametrize("name, text, verdict", [
    ("tests/new.cc", "int   n;\n", "clang-format failed"),
    ("tests/new.py", "import os\n", "ruff failed"),
    ("new.py", "def f(x):\n    return x\n", "mypy failed"),
    ("tests/new.py", "def f(x):\n    return x\n", "no findings")])
def test_new_files_are_checked(repository, name, text, verdict):
    write(name, text)
    done = lint("--no-tidy")
    assert f"files: {verdict}" in done.stdout
    assert done.returncode == (verdict != "no findings")


CALL = "from paramo.torch import callers\ncallers.is_within()\n"
ENTRY = "torch/a.py is_within 1 guide.md  # the reason\n"


@pytest.mark.parametrize("source, listed, finding", [
    (CALL, ENTRY, "no findings"),
    (CALL, "", "torch/a.py: new stack inspection callers.is_within"),
    (CALL + "callers.is_within()\n", ENTRY, "new stack inspection"),
    ("from .callers import is_within as f\nf()\n", "", "new stack inspection"),
    ("from . import callers as c\nc.is_within()\n", "", "new stack inspection"),
    ("", ENTRY, "stale entry for is_within in torch/a.py"),
    (CALL, ENTRY.replace("guide", "gone"), "gone.md does not exist"),
    ("import sys\nsys._getframe()\n", "", "a.py:2: only"),
    ("from inspect import stack\nstack()\n", "", "may use stack"),
    ("error.__traceback__.tb_frame\n", "", "may use tb_frame"),
    ("import torch\ntorch.stack([])\n", "", "no findings")])
def test_stack_inspections_must_be_listed(repository, source, listed, finding):
    write("guide.md", "")
    write("client/python/paramo/torch/callers.py",
          "import sys\ndef is_within():\n    return sys._getframe()\n")
    write("client/python/paramo/torch/a.py", source)
    write("deploy/dev/checks/inspections.txt", listed)
    commit()
    git("tag", "--force", "release")  # the other linters skip these files
    done = lint("--no-tidy")
    assert finding in done.stdout
    assert done.returncode == (finding != "no findings")


def test_tidy_reports_on_new_headers_only_and_notices_edits(repository):
    run("cmake", "-Bbuild", "-GNinja",
        "-DCMAKE_EXPORT_COMPILE_COMMANDS=ON").check_returncode()
    write("new.cc", '#include "common/old.h"\n')
    assert lint().returncode == 0
    write("common/new.h", BAD_HEADER)
    assert "common/new.h:1:" in lint().stdout  # included by nothing
    write("new.cc", '#include "common/new.h"\n')
    for _ in ("computed", "cached"):
        assert "bugprone-integer-division" in lint().stdout
    write("common/new.h", GOOD_HEADER)
    assert lint().returncode == 0
    write("new.cc", '#include "missing.h"\n')
    assert "clang-tidy failed" in lint().stdout


def test_grouped_sources_build_and_are_all_linted(repository):
    for name, helper in ("a", "Same"), ("b", "Same"), ("c", "Other"):
        write(f"{name}.cc",
              f"static double {helper}(int n) {{ return 1.0 * (n / 2); }}\n")
    write("CMakeLists.txt", "cmake_minimum_required(VERSION 4.4)\n"
          "project(p CXX)\n"
          f"include({SOURCE}/deploy/packaging/cmake/paramo_unity.cmake)\n"
          "add_library(p a.cc b.cc c.cc)\n_paramo_unity(p)\n")
    run("cmake", "-Bbuild", "-GNinja",
        "-DCMAKE_EXPORT_COMPILE_COMMANDS=ON").check_returncode()
    built = run("ninja", "-Cbuild")
    assert (built.returncode, built.stdout.count("Building")) == (0, 2)
    assert lint().stdout.count("[bugprone-integer-division]") == 3


@pytest.mark.parametrize(("first", "second", "objects"), [
    ("inline namespace sdk {}", "inline namespace sdk {}", 1),
    ("class Job;", "class Job;", 1),
    ("using Id = int;", "using Id = int;", 1),
    ("using Id = int;", "using Id = long;", 2),
    ("using Id = int;", "struct Id {};", 2),
])
def test_only_conflicting_declarations_split_a_group(
        repository, first, second, objects):
    write("a.cc", f"// a\n{first}\n")
    write("b.cc", f"// b\n{second}\n")
    write("CMakeLists.txt", "cmake_minimum_required(VERSION 4.4)\n"
          "project(p CXX)\n"
          f"include({SOURCE}/deploy/packaging/cmake/paramo_unity.cmake)\n"
          "add_library(p a.cc b.cc)\n_paramo_unity(p)\n")
    run("cmake", "-Bbuild", "-GNinja").check_returncode()
    built = run("ninja", "-Cbuild")
    assert (built.returncode, built.stdout.count("Building")) == (0, objects)


@pytest.mark.parametrize("name, runs", [("Other", 1), ("Same", 3)])
def test_targets_are_parsed_together_unless_they_clash(repository, name, runs):
    # The indentation hides the clash from the search for equal names.
    for file, helper in ("a", "Same"), ("b", name):
        write(f"common/{file}.cc", "// clang-format off\n static double "
              f"{helper}(int n) {{ return 1.0 * (n / 2); }}\n")
    write("CMakeLists.txt", "project(p CXX)\nadd_library(a common/a.cc)\n"
          "add_library(b common/b.cc)\n")
    run("cmake", "-Bbuild", "-GNinja",
        "-DCMAKE_EXPORT_COMPILE_COMMANDS=ON").check_returncode()
    for _ in ("computed", "cached"):
        output = lint().stdout
        assert output.count("[bugprone-integer-division]") == 2
        assert "redefinition" not in output
        assert len(os.listdir("build/cache/tidy")) == runs


def test_missing_history_fails_only_under_ci(repository):
    git("tag", "--delete", "release")
    assert lint(CI="").returncode == 0
    assert lint(CI="true").returncode == 1


def test_skips_are_listed_and_only_gpu_tests_may_skip_under_ci(
        tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write("a_test.py", "import pytest\ndef test_a(): pass\n"
          "def test_b(): pytest.skip('no device')\n")
    write("gtest.txt", "[ RUN      ] A.B\n/src/b_test.cc:7: Skipped\nno root\n")
    write("CTestTestfile.cmake",
          f'add_test(NAMED "{sys.executable}" -m pytest -rs a_test.py)\n'
          "add_test(NAMED.cc cat gtest.txt)\n")
    run("ctest").check_returncode()
    log = pathlib.Path("Testing/Temporary/LastTest.log").read_text()
    for name, ci, status in [("python.s3", "", 0), ("python.s3", "true", 1),
                             ("python.gpu", "true", 0)]:
        write("log", log.replace("NAMED", name))
        done = run(sys.executable, SOURCE / "deploy/dev/checks/skips.py", "log",
                   CI=ci)
        assert f"skipped in {name}: a_test.py:3: no device" in done.stdout
        assert f"skipped in {name}.cc: b_test.cc:7: no root" in done.stdout
        assert done.returncode == status
