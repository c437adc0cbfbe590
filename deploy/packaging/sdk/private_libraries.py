"""Gives a freshly linked library private copies of protobuf, gRPC and Abseil.

    private_libraries.py LIBRARY FOLDER

The loader binds each symbol to its first definition in the process, so the SDK
and a program with its own protobuf would call each other's copy. Static linking
cannot prevent that, because Debian's archives of protobuf, Abseil and RE2 are
not position-independent. This script copies the shared libraries to FOLDER,
renames the files and their symbols, and makes LIBRARY use the new names. The
run path of LIBRARY must include FOLDER.

The wheel does the same with patchelf 0.18, which Debian 12 lacks.
"""

import re
import subprocess
import sys
from pathlib import Path

from shared_library import SharedLibrary

PRIVATE = re.compile(
    r"lib(absl_|address_sorting|gpr|grpc|protobuf|re2|upb|utf8_)"
)


def main(library: Path, folder: Path) -> None:
    files = {library: SharedLibrary(library)}
    file_names: dict[str, str] = {}
    private_symbols: set[bytes] = set()
    shared_symbols: set[bytes] = set()
    for name, path in dependencies(library).items():
        dependency = SharedLibrary(path)
        if PRIVATE.match(name):
            file_names[name] = f"paramo_{name}"
            files[folder / file_names[name]] = dependency
            private_symbols |= dependency.defined_symbols()
            dependency.replace_soname_with_run_path("$ORIGIN")
        else:
            shared_symbols |= dependency.defined_symbols()
    # The use of a thread-local variable refers weakly to an initializer, which
    # these libraries may lack and the program's release may define.
    for file in files.values():
        private_symbols |= {x for x in file.symbols() if x.startswith(b"_ZTH")}
    # Instances of templates that libstdc++ also defines keep their names.
    private_symbols -= shared_symbols

    folder.mkdir(exist_ok=True)
    for path, file in files.items():
        file.rename_symbols(private_symbols)
        file.rename_dependencies(file_names)
        file.save(path)
    for outdated in set(folder.glob("paramo_*")) - set(files):
        outdated.unlink()


def dependencies(library: Path) -> dict[str, Path]:
    """Returns the direct and indirect dependencies by their sonames."""
    listing = subprocess.check_output(["ldd", library], text=True)
    if "=> not found" in listing:
        sys.exit(f"{library} needs a library that is missing:\n{listing}")
    found = re.findall(r"(\S+) => (.+) \(0x", listing)
    return {name: Path(path) for name, path in found}


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
