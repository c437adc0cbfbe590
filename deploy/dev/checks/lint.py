"""Lints the files added since a release. Files of that release are exempt."""

import argparse
import os
import subprocess
import sys
from pathlib import Path

from inspections import check_inspections
from tidy import Tidy


def main() -> int:
    args = parse_arguments()
    os.chdir(args.root)
    try:
        exempt = released_files(args.release)
    except subprocess.CalledProcessError:
        print(f"lint: skipped: commit {args.release} is not in this checkout; "
              "use a full git clone")
        return 1 if os.environ.get("CI") else 0
    listed = git("ls-files", "-z", "--cached", "--others", "--exclude-standard",
                 "--", *map(str, args.files))
    files = sorted(name for name in set(listed) - exempt
                   if os.path.isfile(name))
    cpp = [name for name in files if name.endswith((".cc", ".h"))]
    cuda = [name for name in files if name.endswith((".cu", ".cuh"))]
    python = [name for name in files if name.endswith((".py", ".pyi"))]
    typed = [name for name in python if not name.startswith("tests/")]

    os.environ["MYPYPATH"] = "client/python"
    passed = {
        "clang-format": run(["clang-format-22", "--dry-run", "--Werror"],
                            cpp + cuda),
        "ruff": run([sys.executable, "-m", "ruff", "check", "--quiet",
                     "--no-cache", "--output-format=concise"], python),
        "mypy": run([sys.executable, "-m", "mypy", "--follow-imports=silent",
                     "--config-file=client/python/pyproject.toml",
                     "--no-error-summary", f"--cache-dir={args.cache}/mypy"],
                    typed),
        "inspections": check_inspections(),
    }
    if any(name.startswith("client/python/paramo/") for name in python):
        passed["import-linter"] = check_imports()
    if cpp and not args.no_tidy:
        passed["clang-tidy"] = Tidy(args.build, args.cache / "tidy").check(cpp)
    failed = [tool for tool, ok in passed.items() if not ok]
    print(f"lint: {len(cpp + cuda)} C++ and {len(python)} Python files:",
          f"{', '.join(failed)} failed" if failed else "no findings")
    return 1 if failed else 0


def parse_arguments() -> argparse.Namespace:
    def absolute(text: str) -> Path:
        return Path(text).resolve()

    parser = argparse.ArgumentParser(prog="deploy/lint", description=__doc__)
    parser.add_argument("files", nargs="*", type=absolute, metavar="FILE")
    parser.add_argument("--no-tidy", action="store_true",
                        help="do not run clang-tidy")
    parser.add_argument("--build", type=absolute, help="a built CMake tree")
    parser.add_argument("--cache", type=absolute, help="where results are kept")
    parser.add_argument("--root", type=absolute, help="the checkout")
    parser.add_argument("--release", help="the commit whose files are exempt")
    args = parser.parse_args()
    for path in args.files:
        if not path.exists() or not path.is_relative_to(args.root):
            parser.error(f"{path}: no such file in {args.root}")
    return args


def released_files(release: str) -> set[str]:
    """Returns the current paths of the files that existed at `release`.

    Renames are followed one commit at a time. A single diff would lose a file
    that was moved first and largely rewritten later.
    """
    files = set(git("ls-tree", "-z", "-r", "--name-only", release))
    options = ["-z", "-M", "-l0", "--name-status", "--diff-filter=R"]
    fields = git("log", "--reverse", "--topo-order", "--format=", *options,
                 f"{release}..HEAD") + git("diff", "--cached", *options)
    for old, new in zip(fields[1::3], fields[2::3], strict=True):
        if old in files:
            files.remove(old)
            files.add(new)
    return files


def check_imports() -> bool:
    """Checks the layers of the Python package, and prints only a failure."""
    program = "from importlinter.cli import lint_imports_command as run; run()"
    done = subprocess.run([sys.executable, "-c", program, "--no-cache"],
                          cwd="client/python", capture_output=True, text=True)
    if done.returncode:
        print(done.stdout + done.stderr)
    return not done.returncode


def git(*arguments: str) -> list[str]:
    """Returns the NUL-separated fields that git prints."""
    output = subprocess.check_output(["git", *arguments], text=True)
    return [field for field in output.split("\0") if field]


def run(command: list[str], files: list[str]) -> bool:
    return not files or subprocess.call(command + files) == 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except FileNotFoundError as error:
        sys.exit(f"lint: {error.filename} is missing; run deploy/test first")
