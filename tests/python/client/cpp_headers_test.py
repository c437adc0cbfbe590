"""The C++ headers under a program's own compiler settings."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

INCLUDE = Path(os.environ["PARAMO_SOURCE"]) / "client/include"

# These forms of an array compiled when the parameters were plain spans.
PROGRAM = """
struct Convertible { operator std::span<const float>() const; };
const std::vector<float> Constant();
paramo::Status Use(paramo::Cluster& cluster, std::vector<uint64_t> keys,
                   std::span<float> rows) {
  auto table = cluster.CreateTable({.name = "t", .rule = {"sgd"}});
  (void)cluster.CreateJob({.name = "j"});
  const uint64_t array[] = {1, 2};
  (void)table->PushAsync({}, {});
  (void)table->PushAsync({{7}}, {{1, 2}});
  (void)table->PushAsync({keys}, {rows});
  (void)table->PushAsync(array, Constant());
  (void)table->PushAsync({keys.begin(), keys.end()}, {rows.data(), 1});
  (void)table->PushAsync(std::array<uint64_t, 1>{}, Convertible());
  (void)table->Assign(keys, rows, {.slots = rows});
  paramo::Status status;
  status = table->PullAsync(keys, rows).get();
  return status;
}
"""


def diagnostics(folder, source, compiler, *flags):
    (folder / "use.cc").write_text(source)
    command = [compiler, "-std=c++20", f"-I{INCLUDE}", *flags, "use.cc"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    return done.stderr


def test_the_headers_give_no_warning(tmp_path):
    headers = sorted(INCLUDE.glob("paramo/*.h"))
    source = "".join(f'#include "{x}"\n' for x in headers) + PROGRAM
    commands = [("g++", "-fsyntax-only", "-Wall", "-Wextra")]
    if shutil.which("nvcc"):
        commands.append(("nvcc", "-x=cu", "-c", "-Xcompiler=-Wall,-Wextra"))
    for command in commands:
        assert diagnostics(tmp_path, source, *command) == ""


@pytest.mark.parametrize(
    "flag",
    [
        "-std=c++17",
        "-D_GLIBCXX_USE_CXX11_ABI=0",
        "-D_GLIBCXX_DEBUG",
        "-fshort-enums",
        "-fpack-struct=4",
    ],
)
def test_an_unsupported_setting_gives_one_error(tmp_path, flag):
    source = "#include <paramo/job.h>\n"
    text = diagnostics(tmp_path, source, "g++", "-fsyntax-only", flag)

    (error,) = (line for line in text.splitlines() if "error:" in line)
    assert "Paramo" in error
    assert flag.partition("=")[0] in error
