"""libparamo.so shares no protobuf, gRPC or Abseil with its program."""

import os
import re
import subprocess
from pathlib import Path

SOURCE = Path(os.environ["PARAMO_SOURCE"])
BUILD = Path(os.environ["PARAMO_BIN"]).parent
FOREIGN = re.compile("6google|4absl|Absl|grpc|gpr_|upb_|3re2|6paramo2v1")
# The SDK's own functions may have parameters of foreign types.
OURS = re.compile(r"paramo_|_Z(T[VIS])?N[KRO]*6paramo(?!2v1)")

# The program stands for one with other releases of the libraries.
PROGRAM = """
#include <paramo/cluster.h>
#include <cstdlib>

extern "C" void grpc_init() { std::abort(); }
namespace google::protobuf {
struct MessageLite { bool ParseFromArray(const void*, int); };
bool MessageLite::ParseFromArray(const void*, int) { std::abort(); }
}

int main(int, char** argv) {
  auto cluster = paramo::Cluster::Connect().value();
  const std::vector<uint64_t> keys = {7};
  const std::vector<float> gradient = {1, 2, 3, 4};
  return !cluster->OpenTable(argv[1]).value().Push(keys, gradient).ok();
}
"""


def run(*command, **options):
    return subprocess.check_output(command, text=True, **options)


def test_no_loaded_library_has_a_public_symbol_of_these_libraries():
    sdk = BUILD / "libparamo.so"
    loaded = re.findall(r"=> (.+) \(", run("ldd", sdk))
    names = run("nm", "-D", "--format=just-symbols", sdk, *loaded).split()
    foreign = list(filter(FOREIGN.search, names))
    assert len(foreign) > 1000
    assert [name for name in foreign if not OURS.match(name)] == []


def test_the_sdk_never_calls_the_programs_copies(address, table, tmp_path):
    (tmp_path / "main.cc").write_text(PROGRAM)
    flags = ["-std=c++20", "-rdynamic", f"-I{SOURCE}/client/include"]
    sdk = [f"-L{BUILD}", f"-Wl,-rpath,{BUILD}", "-lparamo"]
    run("g++", *flags, "main.cc", *sdk, cwd=tmp_path)
    # LD_BIND_NOW makes the loader look up every renamed symbol.
    environment = {"PARAMO_ADDRESS": address, "LD_BIND_NOW": "1"}
    run(tmp_path / "a.out", table.name, env=environment)
    assert table.pull([7]).tolist() == [[-1, -2, -3, -4]]
