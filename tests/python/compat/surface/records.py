"""The files of tests/compat/surface, one per release.

A file has the lines `NAME` or `NAME = DETAIL` that its release added or
changed.
"""

from pathlib import Path

DIRECTORY = Path(__file__).parents[3] / "compat" / "surface"


def releases(directory=DIRECTORY):
    """Returns the recorded versions, oldest first."""
    return sorted((x.stem for x in directory.glob("*.txt")), key=_numbers)


def read(release, directory=DIRECTORY):
    """Returns the entries that the release added or changed."""
    lines = (directory / f"{release}.txt").read_text().splitlines()
    parts = (x.partition(" = ") for x in lines if not x.startswith("#"))
    return {name: detail for name, _, detail in parts}


def surface_of(release, directory=DIRECTORY):
    """Returns the latest form of every entry up to that release."""
    surface = {}
    for earlier in releases(directory):
        if _numbers(earlier) <= _numbers(release):
            surface |= read(earlier, directory)
    return surface


def write(release, header, surface, directory=DIRECTORY):
    """Raises FileExistsError if the release has a record."""
    known = surface_of(release, directory)
    lines = [f"# {line}" for line in header] + [
        f"{name} = {detail}" if detail else name
        for name, detail in sorted(surface.items())
        if known.get(name) != detail
    ]
    with open(directory / f"{release}.txt", "x") as file:
        file.writelines(f"{line}\n" for line in lines)


def _numbers(release):
    return [int(number) for number in release.split(".")]
