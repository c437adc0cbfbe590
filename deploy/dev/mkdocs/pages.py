"""MkDocs hooks that make a site of the README and all that it links to.

Pages keep their paths in the repository, so that the same links work in both.
A linked source file or folder becomes a page, for readers without a checkout.
"""

import ast
import gc
import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ["paramo.torch", "paramo"]
MODULES = [*PACKAGES, "paramo.federated", "paramo.snapshot"]
CODE_OR_LINK = re.compile(r"^```.*?^```$|\]\(([^):#\s]+)", re.M | re.S)
DEVELOPER_FOLDERS = ("adr", "formats", "internals")
IMAGES = (".png", ".svg")

# A build keeps most of its objects, so frequent collections only cost time.
gc.set_threshold(100_000)


def on_config(config: MkDocsConfig) -> None:
    """Takes the navigation from the README's table of pages."""
    table = read(ROOT / "README.md").partition("## Documentation")[2]
    config.nav = [{"Overview": "README.md"}]
    for part, cell in re.findall(r"^\| (.+?) \| (\[.*)", table, re.M):
        links = re.findall(r"\[(.+?)\]\((.+?)\)", cell)
        config.nav.append({part: [{title: path} for title, path in links]})
    config.nav.insert(-1, {"Python API": [{x: f"api/{x}.md"} for x in MODULES]})
    for page in filter(is_manual, ROOT.glob("docs/**/*.md")):
        name = page.relative_to(ROOT)
        if f"({name})" not in table:
            raise PluginError(f"the README's table lacks {name}")


def on_files(files: Files, config: MkDocsConfig) -> None:
    def add(uri: str, content: str | bytes) -> None:
        files.append(File.generated(config, uri, content=content))

    for module in MODULES:
        add(f"api/{module}.md", api_page(module))
    paths = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
    for path in paths:  # grows while links are followed
        uri = str(page_of(path).relative_to(ROOT))
        if path.suffix in IMAGES:
            add(uri, path.read_bytes())
        elif path.is_dir() or path.suffix == ".md":
            text = listing(path) if path.is_dir() else link_api(read(path))
            add(uri, search_rank(path) + follow_links(text, path.parent, paths))
        else:
            add(uri, search_rank(path) + source_page(path))


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def is_manual(path: Path) -> bool:
    in_docs = ROOT / "docs" in path.parents
    return in_docs and path.parent.name not in DEVELOPER_FOLDERS


def page_of(path: Path) -> Path:
    """MkDocs leaves out hidden files, so names lose a leading dot."""
    if path.suffix in (".md", *IMAGES):
        return path
    return ROOT / re.sub(r"(^|/)\.", r"\1", f"{path.relative_to(ROOT)}.md")


def follow_links(text: str, folder: Path, paths: list[Path]) -> str:
    """Points links at pages, and appends new targets to `paths`."""

    def replace(match: re.Match[str]) -> str:
        target = (folder / (match[1] or "")).resolve()
        if not (match[1] and target.exists() and ROOT in target.parents):
            return match[0]  # MkDocs reports a broken link
        if target not in paths:
            paths.append(target)
        return f"]({os.path.relpath(page_of(target), folder)}"

    return CODE_OR_LINK.sub(replace, text)


def link_api(text: str) -> str:
    """Links "API reference of `Name`", which has no target in a checkout."""

    def replace(match: re.Match[str]) -> str:
        for module in MODULES:
            if match[1].partition(".")[0] in public_names(module):
                return f"[{match[0]}][{module}.{match[1]}]"
        raise PluginError(f"the API has no {match[1]}")

    return re.sub(r"API\sreference\sof\s`([\w.]+)`", replace, text)


def search_rank(path: Path) -> str:
    """Ranks the manual above the internals, and leaves out source files."""
    if path.suffix != ".md":
        return "---\nsearch: {exclude: true}\n---\n"
    boost = 1 if path.parent == ROOT or is_manual(path) else 0.2
    return f"---\nsearch: {{boost: {boost}}}\n---\n"


def listing(folder: Path) -> str:
    names = sorted(x.name for x in folder.iterdir() if x.is_file())
    items = "".join(f"- [{name}]({folder.name}/{name})\n" for name in names)
    return f"# {folder.relative_to(ROOT)}\n\n{items}"


def source_page(path: Path) -> str:
    language = "python" if path.suffix == ".py" else "text"
    return f"# {path.relative_to(ROOT)}\n\n````{language}\n{read(path)}\n````\n"


def api_page(module: str) -> str:
    names = public_names(module)
    if module not in PACKAGES:
        names -= public_names("paramo")  # those are on its page
    functions_first = sorted(names, key=lambda x: (x[0].isupper(), x))
    entries = "".join(f"::: {module}.{name}\n\n" for name in functions_first)
    return f"# {module}\n\n{entries}"


def public_names(module: str) -> set[str]:
    """Reads the source, because importing needs the compiled extension."""
    path = ROOT / "client/python" / module.replace(".", "/")
    path = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
    names = set()
    for node in ast.parse(read(path)).body:
        match node:
            case ast.Assign(targets=[ast.Name(id="__all__")]):
                return set(ast.literal_eval(node.value))
            case ast.ClassDef() | ast.FunctionDef() if node.name[0] != "_":
                names.add(node.name)
    return names
