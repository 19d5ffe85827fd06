"""MkDocs hooks that give the site the layout of the repository, so that a link works in both.

MkDocs knows only docs/. Here the site also gets the pages at the top of the repository, and whatever a page links
to: a text file becomes a page that shows it, and a folder a page that lists it. A diagram becomes its picture.
"""

import os
import re
from pathlib import Path
from typing import Any

from markdown_it import MarkdownIt
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page
from scripts.site.diagrams import BLOCK, Diagram, DiagramError, list_pages

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PICTURES = (".png", ".svg")
LINK = re.compile(r"(?<=\]\()(?![a-z]+:|/)[^)#\s]+")
"""The path of a relative link."""
HTML_PICTURE = re.compile(r'<img [^>]*src="(?![a-z]+:)([^"]+)"')
UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n"


def on_config(config: MkDocsConfig) -> None:
    """Replaces the folders in the navigation with their pages."""
    config.nav = [_expand(entry) for entry in config.nav or ()]


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Replaces the files of docs/ with those of the repository."""
    site = Files(file for file in files if file.src_dir != config.docs_dir)
    for asset in sorted((HERE / "assets").iterdir()):
        site.append(File.generated(config, f"assets/{asset.name}", abs_src_path=str(asset)))
    manual = list_pages()
    pending = list(manual)
    while pending:
        path = pending.pop()
        uri = _to_page(path).relative_to(ROOT).as_posix()
        if site.get_file_from_path(uri) is not None:
            continue
        inclusion = InclusionLevel.INCLUDED if path in manual else InclusionLevel.NOT_IN_NAV
        if _to_page(path).is_file():
            file = File(uri, str(ROOT), config.site_dir, use_directory_urls=False, inclusion=inclusion)
        else:
            file = File.generated(config, uri, content=UNSEARCHED + _show(path), inclusion=inclusion)
        site.append(file)
        if file.is_documentation_page() and (path.is_dir() or path.suffix == ".md"):
            folder = (ROOT / uri).parent
            text = _replace_diagrams(file.content_string, folder)
            pending += _list_targets(text, folder)
            # MkDocs does not check HTML, so a missing picture fails here.
            pending += [(folder / source).resolve(strict=True) for source in HTML_PICTURE.findall(text)]
    return site


def on_page_markdown(markdown: str, page: Page, **_: Any) -> str:
    """Points links to files and folders at their pages. MkDocs reports those that lead nowhere."""
    folder = (ROOT / page.file.src_uri).parent

    def redirect(match: re.Match[str]) -> str:
        targets = _list_targets(f"]({match[0]}", folder)
        return os.path.relpath(_to_page(targets[0]), folder) if targets else match[0]

    return LINK.sub(redirect, _reindent_lists(_replace_diagrams(markdown, folder)))


def on_page_content(html: str, **_: Any) -> str:
    """Unescapes the pipes in the code spans of tables, as forges do."""
    return re.sub(r"<td>.*?</td>", lambda cell: cell[0].replace(r"\|", "|"), html)


def _replace_diagrams(markdown: str, folder: Path) -> str:
    """Replaces each Mermaid diagram with its picture, which links to itself for a view at full size."""

    def show(match: re.Match[str]) -> str:
        diagram = Diagram(match[1])
        path = os.path.relpath(diagram.require_picture(), folder)
        return f"[![{diagram.title}]({path})]({path})"

    try:
        return BLOCK.sub(show, markdown)
    except DiagramError as error:
        raise PluginError(str(error)) from None


def _reindent_lists(markdown: str) -> str:
    """Converts CommonMark's lists for Python-Markdown: indents by four, and sets blocks off by blank lines."""
    lines = markdown.split("\n")
    items = set()
    set_off = set()
    for token in MarkdownIt().enable("table").parse(markdown):
        first, end = token.map or (0, 0)
        if token.type == "list_item_open":
            items.add(first)
            padding = " " * (4 - len(f"{token.info}{token.markup} "))
            lines[first + 1 : end] = [line and padding + line for line in lines[first + 1 : end]]
        elif token.type.endswith("_list_open") and token.level == 0:
            set_off.add(first)
        elif token.type in ("fence", "paragraph_open", "table_open") and token.level > 0 and first not in items:
            set_off |= {first, end}
    return "\n".join(f"\n{line}" if number in set_off else line for number, line in enumerate(lines))


def _expand(entry: Any) -> Any:
    [(title, target)] = entry.items() if isinstance(entry, dict) else [("", entry)]
    if isinstance(target, list):
        return {title: [_expand(each) for each in target]}
    return {title: _list_folder(ROOT / target)} if isinstance(target, str) and target.endswith("/") else entry


def _list_folder(folder: Path) -> list[Any]:
    index = next((each for each in (folder / "README.md", ROOT / "docs/README.md") if each.exists()), None)
    order = [index, *_list_targets(index.read_text(encoding="utf-8"), index.parent)] if index else []
    pages = sorted(
        folder.glob("*.md"), key=lambda page: (order.index(page) if page in order else len(order), page)
    )
    return [
        *(page.relative_to(ROOT).as_posix() for page in pages),
        *({each.name.capitalize(): _list_folder(each)} for each in sorted(folder.glob("*/"))),
    ]


def _list_targets(markdown: str, folder: Path) -> list[Path]:
    """Returns the files and folders of the repository that a page links to."""
    paths = [Path(os.path.normpath(folder / link)) for link in LINK.findall(markdown)]
    return [path for path in paths if path.is_relative_to(ROOT) and path.exists()]


def _to_page(path: Path) -> Path:
    """Returns the path of what stands for a file or folder in the site."""
    if path.is_dir():
        return path / "README.md"
    return path if path.suffix in (".md", *PICTURES) else path.with_name(f"{path.name}.md")


def _show(path: Path) -> str:
    title = f"# `{path.relative_to(ROOT).as_posix()}`\n\n"
    if path.is_file():
        return f"{title}````{path.suffix.lstrip('.') or 'text'}\n{path.read_text(encoding='utf-8')}````\n"
    names = sorted(each.name for each in path.iterdir() if not each.name.startswith((".", "__pycache__")))
    # Links in every folder would draw the whole source into the site.
    form = "- [`{0}`]({0})" if path.is_relative_to(ROOT / "examples") else "- `{0}`"
    return title + "\n".join(map(form.format, names))
