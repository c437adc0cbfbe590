"""Installed packages train a model outside the checkout."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.processes import spawn
from support.toolchain import TOOLCHAIN

import paramo

SOURCE = Path(os.environ["PARAMO_SOURCE"])
BUILD = Path(os.environ["PARAMO_BIN"]).parent
CLEAN = {name: value for name, value in os.environ.items()
         if not name.startswith(("PARAMO_", "PYTHONPATH"))}
CLEAN["PATH"] = ":".join([*TOOLCHAIN, "/usr/sbin:/usr/bin:/sbin:/bin"])

# Both programs fit y = 3x - 1.
PYTHON_TRAINER = """
import numpy as np, paramo
with paramo.connect(paramo.LocalCluster(servers=2)) as cluster:
    table = cluster.table("line", dim=2, rule=paramo.SGD(lr=0.2))
    for x in [-1, 0, 1] * 40:
        error = table.pull([0])[0] @ [x, 1] - (3 * x - 1)
        table.push([0], np.float32([[error * x, error]]))
    print("%.3f %.3f" % tuple(table.pull([0])[0]))
"""
CPP_TRAINER = r"""
int main() {
  auto cluster = paramo::Cluster::Connect();
  if (!cluster.ok()) return 1;
  paramo::TableSpec spec;
  spec.name = "line";
  spec.dim = 2;
  spec.rule = {"sgd", {{"lr", 0.2}}};
  auto table = (*cluster)->CreateTable(spec);
  if (!table.ok()) return 2;
  const std::vector<uint64_t> key = {0};
  std::vector<float> w(2);
  for (int i = 0; i < 120; ++i) {
    const float x = i % 3 - 1, error = w[0] * x + w[1] - (3 * x - 1);
    if (!table->Push(key, std::vector{error * x, error}).ok()) return 3;
    if (!table->Pull(key, w).ok()) return 4;
  }
  std::printf("%.3f %.3f\n", w[0], w[1]);
}
"""
FITTED = "3.000 -1.000\n"
# dpkg-shlibdeps takes seconds for each file, so it gets only the server.
SHLIBDEPS_OF_SERVER = """#!/bin/sh
for word; do
  shift
  case $word in -* | */paramo-server) set -- "$@" "$word" ;; esac
done
exec dpkg-shlibdeps "$@"
"""


@pytest.fixture(autouse=True)
def outside_the_checkout(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*command, **environment):
    done = subprocess.run(command, env=CLEAN | environment, text=True,
                          capture_output=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextlib.contextmanager
def dev_cluster(program):
    with spawn([program, "dev", "--output", "json", "--dir", "cluster"],
               env=CLEAN, stdout=subprocess.PIPE) as process:
        try:
            yield json.loads(process.stdout.readline())["address"]
        finally:
            process.terminate()


def make_package(folder, *options):
    run("cpack", "--config", BUILD / "CPackConfig.cmake", "-B", folder,
        *options)
    (package,) = folder.glob("paramo_*.deb")
    assert "librocksdb" in run("dpkg-deb", "-f", package, "Depends")
    return package


def assert_loads_from(prefix: Path, file: Path) -> None:
    """A host without the compiler has only the package's C++ library."""
    listing = run("ldd", file)
    assert "not found" not in listing
    assert f"libstdc++.so.6 => {prefix}/" in listing


def test_a_cpp_program_trains_with_the_debian_package(tmp_path):
    shlibdeps = tmp_path / "shlibdeps"
    shlibdeps.write_text(SHLIBDEPS_OF_SERVER)
    shlibdeps.chmod(0o755)
    package = make_package(tmp_path, "-D", f"SHLIBDEPS_EXECUTABLE={shlibdeps}",
                           "-D", "CPACK_DEBIAN_COMPRESSION_TYPE=none")
    run("dpkg-deb", "-x", package, ".")
    usr = tmp_path / "usr"
    # A missing library would also make dpkg-shlibdeps fail.
    for file in *usr.glob("bin/*"), *usr.rglob("libparamo.so"):
        assert_loads_from(usr, file)

    headers = [f"paramo/{h.name}" for h in (usr / "include/paramo").iterdir()]
    Path("main.cc").write_text("".join(
        f"#include <{h}>\n" for h in [*headers, "cstdio"]) + CPP_TRAINER)
    Path("CMakeLists.txt").write_text(
        "cmake_minimum_required(VERSION 4.4)\nproject(user CXX)\n"
        "add_executable(my_trainer main.cc)\n" + re.findall(
            "```cmake\n([^`]*)",
            (SOURCE / "docs/start/install.md").read_text())[0])
    # docs/cpp_test.py uses the current compiler.
    run("cmake", "-GNinja", "-Bbuild", f"-DCMAKE_PREFIX_PATH={usr}",
        CXX="/usr/bin/g++")
    run("cmake", "--build", "build")
    assert_loads_from(usr, Path("build/my_trainer"))
    with dev_cluster(usr / "bin/paramo") as address:
        assert run("build/my_trainer", PARAMO_ADDRESS=address) == FITTED

    for name in ("paramo-server", "paramo-coordinator"):
        unit = (usr / f"lib/systemd/system/{name}.service").read_text()
        assert f"ExecStart={name}\n" in unit
        assert "Environment=PARAMO_ALLOW_GROUP=paramo\n" in unit
        # systemd would create the unit's own directory and its group.
        run(usr / "bin" / name, "--check-config", f"--data-dir={name}",
            "--allow-group=root",
            **dict(re.findall(r"Environment=(\w+)=(.*)", unit)))


def test_a_default_install_uses_only_standard_directories(tmp_path):
    run("cmake", "--install", BUILD, "--prefix", tmp_path)
    assert set(os.listdir()) == {"bin", "include", "lib", "share"}


def test_the_programs_ignore_an_old_library_on_the_path(tmp_path):
    run("cmake", "--install", BUILD, "--prefix", tmp_path,
        "--component", "runtime")
    (library,) = re.findall(r"(?m).*libstdc\+\+\.so\.6$",
                            run("dpkg", "-L", "libstdc++6"))
    Path("old").mkdir()
    Path("old/libstdc++.so.6").symlink_to(library)
    versions = [run(program, "--version", LD_LIBRARY_PATH=str(tmp_path / "old"))
                for program in tmp_path.glob("bin/paramo*")]
    assert [paramo.__version__ in text for text in versions] == [True] * 5


def test_the_files_of_the_wheel_train(tmp_path):
    shutil.copytree(SOURCE / "client/python/paramo", "paramo")
    for part in ("python", "wheel"):
        run("cmake", "--install", BUILD, "--prefix", tmp_path,
            "--component", part)
    assert run(sys.executable, "-c", PYTHON_TRAINER) == FITTED
    assert Path("paramo/libparamo_cpu.so").exists()


def test_the_chart_and_the_module_have_the_version_of_the_programs():
    version = run(BUILD / "bin/paramo", "--version").split()[-1]
    assert paramo.__version__ == version
    chart = (SOURCE / "deploy/helm/paramo/Chart.yaml").read_text()
    assert f"\nversion: {version}\nappVersion: {version}\n" in chart


def test_a_build_by_pip_names_all_missing_libraries(tmp_path):
    done = subprocess.run(
        ["cmake", "-GNinja", SOURCE, "-DSKBUILD=2", "-DPython_INCLUDE_DIR=/",
         f"-DCMAKE_FIND_ROOT_PATH={tmp_path}",
         "-DCMAKE_FIND_ROOT_PATH_MODE_INCLUDE=ONLY"],
        env=CLEAN, text=True, capture_output=True)
    assert done.returncode != 0
    (named,) = re.findall("apt-get install (.*)", done.stderr)
    packages = (SOURCE / "deploy/packages.txt").read_text()
    section = packages.split("# Libraries")[1].split("\n\n")[0]
    libraries = set(re.findall(r"\n(\S+)", section))
    assert set(named.split()) == libraries - {"pybind11-dev"}  # pip has it


def soak_the_debian_package_has_the_dependencies_of_every_file(tmp_path):
    assert "libopenblas" in run("dpkg-deb", "-f", make_package(tmp_path),
                                "Depends")


# This compiles the product again, so only soak.install collects it.
def soak_pip_installs_a_working_cluster():
    run("python3", "-m", "venv", "venv")
    run("venv/bin/pip", "install", f"git+file://{SOURCE}")
    assert run("venv/bin/python", "-c", PYTHON_TRAINER) == FITTED
    with dev_cluster("venv/bin/paramo") as address:
        run("venv/bin/paramo", "status", PARAMO_ADDRESS=address)


@pytest.mark.parametrize("build_id", ["sha1", "none"])
def test_a_private_copy_works_with_or_without_a_note(tmp_path, build_id):
    """conda-forge's libraries have no note, and a run path of their own."""
    prefix, private = tmp_path / "lib", tmp_path / "private"
    prefix.mkdir()

    def link(path, source, *flags):
        subprocess.run(["g++", "-fPIC", "-fcf-protection=none", "-xc++", "-",
                        "-o", path, f"-L{prefix}", *flags],
                       input=source, text=True, check=True)

    link(prefix / "libplain.so", "int Plain() { return 7; }", "-shared")
    link(prefix / "libupb_x.so", "int Plain(); void Throw() { throw Plain(); }",
         "-shared", "-lplain", f"-Wl,--build-id={build_id},-soname,libupb_x.so",
         "-Wl,-rpath,$ORIGIN")
    sdk = tmp_path / "libsdk.so"
    link(sdk, "void Throw(); "
         "int Get() { try { Throw(); } catch (int x) { return x; } return 0; }",
         "-shared", "-lupb_x", f"-Wl,-rpath,{private}:{prefix}")
    script = SOURCE / "deploy/packaging/sdk/private_libraries.py"
    subprocess.run([sys.executable, "-B", script, sdk, private], check=True)
    # The program's own Throw must not replace the private one.
    link(tmp_path / "main",
         "int Get(); void Throw() {} int main() { return Get(); }",
         "-rdynamic", "-xnone", sdk)
    assert subprocess.run([tmp_path / "main"]).returncode == 7
