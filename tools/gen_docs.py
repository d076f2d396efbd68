"""MkDocs hooks: generate the Python API reference, and add the linked files from outside docs/.

Links are written relative to the repository, so they also work in a checkout. A link that leaves
docs/ pulls its target into the site, under repository/.
"""

import html
import posixpath
import re
import sys
from importlib import import_module
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(ROOT / "src"), str(ROOT)]

from tools import public_api  # noqa: E402

from kvorum.client import Client  # noqa: E402

DOCS = ROOT / "docs"
LINK = re.compile(r"\]\((?!\w+:)([^)#\s]+)(#[^)]*)?\)")
MANUAL = [DOCS / part for part in ("start", "operate", "program", "reference")]
API_PAGE = DOCS / "reference/api.md"
GENERATED_PAGES = {API_PAGE, DOCS / "reference/commands.md", DOCS / "reference/metrics.md"}
LOW_SEARCH_BOOST = 0.2
CODE_BLOCK = re.compile(r'<div class="highlight">(.*?)</div>', re.DOTALL)
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)", re.MULTILINE)


def generate_api() -> str:
    """Return mkdocstrings directives for the public Python interface."""
    client, embed = import_module("kvorum.client"), import_module("kvorum.embed")
    exported = sorted(client.__all__, key=lambda name: name != "Client")
    services = Client(["127.0.0.1:1"])  # it connects on first use
    # The errors and options that `kvorum` also exports are described where they are defined.
    elsewhere = {*client.__all__, *vars(import_module("kvorum.errors"))} - {"Election"}
    own = [name for name in import_module("kvorum.facade").__all__ if name not in elsewhere]
    facade = sorted(own, key=_facade_order)
    parts = ["## kvorum\n", *(_directive(f"kvorum.{name}") for name in facade)]
    parts += ["## kvorum.testing\n", _directive("kvorum.testing.EtcdCluster")]
    parts += ["## kvorum.client\n", *(_directive(f"kvorum.client.{name}") for name in exported)]
    parts.append("## Services of a client\n")
    for name in public_api.CLIENT_SERVICES:
        service = type(getattr(services, name))
        parts.append(_directive(f"{service.__module__}.{service.__name__}", f"client.{name}"))
    parts += ["## kvorum.embed\n", *(_directive(f"kvorum.embed.{name}") for name in embed.__all__)]
    parts.append("## kvorum.errors\n\n::: kvorum.errors\n    options: {show_root_heading: false}\n")
    return "\n".join(parts)


def _facade_order(name: str) -> tuple[bool, bool]:
    return name.startswith("Async"), not name.endswith("Etcd")


def _directive(path: str, heading: str = "") -> str:
    """Return the directive for one object, without the members that only the client calls."""
    is_internal = public_api.INTERNAL.fullmatch
    module, _, name = path.rpartition(".")
    value = getattr(import_module(module), name)
    members = dir(value)
    hidden = [member for member in members if is_internal(f"python {path}.{member}")]
    filters = ["!^_", *(f"!^{member}$" for member in hidden)]
    options = {"filters": filters, "heading": heading, "toc_label": heading}
    if name == "Config":
        options["inherited_members"] = True  # every option is declared in a base class
    if (
        (isinstance(value, type) and public_api.is_returned_only(value))
        or name == "Config"
        or heading
    ):
        options["merge_init_into_class"] = False
    return f"::: {path}\n    options: {options}\n"


def site_path(source: Path) -> str:
    """Return the place of a repository file in the site. Source files become pages."""
    if source.is_relative_to(DOCS):
        return source.relative_to(DOCS).as_posix()
    path = f"repository/{source.relative_to(ROOT).as_posix()}"
    return path if source.suffix in {".md", ".svg"} else f"{path}.md"


def source_path(file: File) -> Path:
    """Return the repository file behind a Markdown page."""
    if file.src_uri.startswith("repository/"):
        return ROOT / file.src_uri.removeprefix("repository/")
    return DOCS / file.src_uri


def on_files(files: Files, config: MkDocsConfig) -> Files:
    pending = sorted(DOCS.rglob("*.md"))
    seen = set(pending)
    while pending:
        page = pending.pop()
        for link, _ in LINK.findall(page.read_text(encoding="utf-8")):
            target = (page.parent / link).resolve()
            if not target.is_file():
                raise PluginError(f"{page.relative_to(ROOT)} links to {link}, which is not a file")
            if target in seen or target.is_relative_to(DOCS):
                continue
            seen.add(target)
            content = target.read_text(encoding="utf-8")
            if target.suffix == ".md":
                pending.append(target)
            elif target.suffix != ".svg":
                language = target.suffix.removeprefix(".") or "text"
                content = f"# {target.relative_to(ROOT)}\n\n````{language}\n{content}````\n"
            files.append(File.generated(config, site_path(target), content=content))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    source = source_path(page.file)
    if not source.exists():  # a source file, shown as a page
        page.meta["search"] = {"exclude": True}
        return markdown
    if source in GENERATED_PAGES or not any(map(source.is_relative_to, MANUAL)):
        # The manual ranks above internals and generated references.
        page.meta["search"] = {"boost": LOW_SEARCH_BOOST}

    def relink(match: re.Match[str]) -> str:
        target = site_path((source.parent / match[1]).resolve())
        here = posixpath.dirname(page.file.src_uri) or "."
        return f"]({posixpath.relpath(target, here)}{match[2] or ''})"

    markdown = LINK.sub(relink, markdown)
    return f"{markdown}\n\n{generate_api()}" if source == API_PAGE else markdown


def on_page_content(content: str, **_: object) -> str:
    """Have the copy button of a shell session take its commands, without prompts and output."""

    def with_commands(block: re.Match[str]) -> str:
        text = html.unescape(re.sub(r"<[^>]*>", "", block[1]))
        if not text.startswith("$ "):
            return block[0]
        commands = html.escape("\n".join(COMMAND.findall(text)))
        return f'<div class="highlight" data-copy="{commands}">{block[1]}</div>'

    return CODE_BLOCK.sub(with_commands, content)
