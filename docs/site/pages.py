"""Turns the manual's Markdown into Sphinx's sources: adds the navigation, and gives every link a page to lead to."""

import os
import re
import shutil
from collections.abc import Iterable
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent

_CODE_OR_LINK = re.compile(
    r"^ *(?P<fence>`{3,}).*?^ *(?P=fence)|`[^`]+`|\[(?P<text>(?:`[^`]+`|[^][`])*)\]\((?P<target>[^)\s]+)\)", re.M | re.S
)
_ROW = re.compile(r"^(?:\||-|\d+\.) \[([^]]+)\]\(([^)]+)\)", re.M)
_LONG_PREFIX = re.compile(r"^.*\.(?=[A-Z])|^peercore\.(services\.)?")  # of a name that has to fit the sidebar
_LANGUAGES = {".py": "python", ".toml": "toml", ".json": "json", ".cpp": "cpp", ".hpp": "cpp", ".yml": "yaml"}


def rows(text: str) -> list[tuple[str, str]]:
    """Return the text and the target of each link that begins a table row or an item of a list."""
    return [(title.strip("`"), target) for title, target in _ROW.findall(text)]


class Sources:
    """The folder that Sphinx reads, and the problems that were found while filling it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.problems: list[str] = []
        self._added: set[Path] = set()
        self._generated: dict[Path, dict[str, str]] = {}  # entry page -> text of a link there -> generated page

    def add_generated(self, entry: Path, title: str, name: str, text: str) -> None:
        """Add a page below the page `entry`, whose link with the text `title` then leads to it."""
        name = f"{entry.stem}/{name}"
        self._generated.setdefault(entry, {})[title] = name
        self._write(_name_of(entry).parent / name, text)

    def add_manual(self) -> None:
        """Add all pages in docs/, and whatever they link to in the repository."""
        for page in sorted(DOCS.rglob("*.md")):
            self._add(page)

    def _add(self, path: Path) -> Path:
        """Add a file or folder of the repository, and return its name among the sources."""
        if (path / "README.md").is_file():
            path /= "README.md"
        name = _name_of(path)
        if path in self._added:
            return name
        self._added.add(path)
        if name.suffix != ".md":  # a picture, or a file to download
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, self.folder / name)
            return name
        text = _listing(path) if path.is_dir() else path.read_text("utf-8") if path.suffix == ".md" else _source(path)
        text = _CODE_OR_LINK.sub(lambda found: self._relink(found, path), text) + self._navigation(path)
        # Sphinx reports each page that the navigation lacks, unless the page is marked as an orphan.
        is_of_manual = path.is_relative_to(DOCS) and (path.suffix == ".md" or _is_chapter(path))
        self._write(name, text if is_of_manual else f"---\norphan: true\nno-search: true\n---\n{text}")
        return name

    def _relink(self, found: re.Match[str], page: Path) -> str:
        text, target = found["text"], found["target"]
        if target is None or re.match(r"#|[a-z]+:", target):  # code, an anchor on this page, or a URL
            return found[0]
        file, mark, anchor = target.partition("#")
        path = ((page if page.is_dir() else page.parent) / file).resolve()
        if not (path.exists() and path.is_relative_to(ROOT)):
            self.problems.append(f"{page.relative_to(ROOT)}: the link to {target} is broken")
            return text
        link = self._generated.get(page, {}).get(text.strip("`")) or self._link(page, path)
        return f"[{text}]({link}{mark}{anchor})"

    def _link(self, page: Path, target: Path) -> str:
        return os.path.relpath(self._add(target), _name_of(page).parent)

    def _navigation(self, page: Path) -> str:
        """Return the entries below a page. The map in index.md gives the first level, one group for each heading."""
        if page == DOCS / "index.md":
            groups = re.findall(r"^### (.*?)\n(.*?)(?=^#|\Z)", page.read_text("utf-8"), re.M | re.S)
            return "".join(_toctree(self._entries(page, table), heading) for heading, table in groups)
        folder = page.parent if page.name == "README.md" else page
        if _is_chapter(folder):
            return _toctree(("", each.name) for each in sorted(folder.glob("*.md")) if each != page)
        generated = self._generated.get(page, {})
        return _toctree((_LONG_PREFIX.sub("", title), name) for title, name in generated.items())

    def _entries(self, page: Path, table: str) -> list[tuple[str, str]]:
        targets = [(title, (page.parent / target).resolve()) for title, target in rows(table)]
        return [(title, self._link(page, target)) for title, target in targets if target.exists()]

    def _write(self, name: Path, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text, "utf-8")


def _is_chapter(path: Path) -> bool:
    """Whether the map lists this folder as a whole, which puts all its pages into the navigation."""
    return path.is_dir() and path in {DOCS / target for _, target in rows((DOCS / "index.md").read_text("utf-8"))}


def _name_of(path: Path) -> Path:
    name = path.relative_to(DOCS) if path.is_relative_to(DOCS) else "repository" / path.relative_to(ROOT)
    if path.is_dir():
        return name / "index.md"
    return name.with_name(f"{name.name}.md") if path.suffix in _LANGUAGES else name


def _toctree(entries: Iterable[tuple[str, str]], caption: str = "") -> str:
    lines = "".join(f"{title} <{name}>\n" if title else f"{name}\n" for title, name in entries)
    options = f":hidden:\n:caption: {caption}\n" if caption else ":hidden:\n"
    return f"\n```{{toctree}}\n{options}\n{lines}```\n" if lines else ""


def _listing(folder: Path) -> str:
    """Return a page that links to the files in a folder, to Markdown pages by their titles."""
    lines = [f"# {folder.name.capitalize() if _is_chapter(folder) else f'`{folder.relative_to(ROOT)}/`'}\n"]
    for path in sorted(folder.glob("[!._]*")):
        title = path.read_text("utf-8").partition("\n")[0].lstrip("# ") if path.suffix == ".md" else f"`{path.name}`"
        lines.append(f"- [{title}]({path.name})")
    return "\n".join(lines) + "\n"


def _source(file: Path) -> str:
    code = file.read_text("utf-8").rstrip("\n")
    return f"# `{file.relative_to(ROOT)}`\n\n``````{_LANGUAGES[file.suffix]}\n{code}\n``````\n"
