"""Hooks of MkDocs. They let the site use pages that are written for a git host.

A link that leaves docs/ leads to SOURCE_URL/PATH if that variable is set, such as
https://HOST/OWNER/raftgrid/blob/main. Otherwise it leads to a copy of the file, or to a list of the
folder's files, inside the site.
"""

import logging
import os
import posixpath
import re
from pathlib import Path

from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[2]
LINK = re.compile(r"(?<=\]\()(\.\./[^)#\s]*)(#[^)\s]*)?(?=\))")
LIST_MARKER = re.compile(r"([*-]|\d+\.) ")

log = logging.getLogger("mkdocs.hooks")


def slug(heading, separator):
    """Returns the anchor that GitHub gives a heading."""
    return re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", separator)


def outside_docs(page, link):
    """Returns the target of a link as a path in the checkout, or None if it is in docs/."""
    path = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page), link))
    return None if path.startswith("docs/") else path


def copy_name(path):
    # Browsers show any text under this ending. MkDocs leaves out names that begin with a dot.
    return f"source/{path}.txt".replace("/.", "/_")


def copy_content(path):
    if path.is_dir():
        return "".join(f"{entry.name}\n" for entry in sorted(path.iterdir()))
    # The byte order mark tells browsers the encoding.
    return path.read_text(encoding="utf-8").encode("utf-8-sig")


def indent_lists(markdown):
    """Indents the content of list items by four spaces, which Python-Markdown needs."""
    lines = []
    width = 0
    in_code = False
    for line in markdown.split("\n"):
        if width and line.startswith(" " * width):
            lines.append("    " + line[width:])
            continue
        in_code ^= line.startswith("```")
        marker = None if in_code else LIST_MARKER.match(line)
        if marker and width and lines[-1].strip() == "```":
            lines.append("")
        if line:
            width = marker.end() if marker else 0
        lines.append(line)
    return "\n".join(lines)


def on_config(config):
    config.mdx_configs["toc"]["slugify"] = slug


def on_files(files, config):
    """Checks the links that leave docs/, and adds the copies."""
    paths = set()
    for page in files.documentation_pages():
        for link, _ in LINK.findall(page.content_string):
            path = outside_docs(page.src_uri, link)
            if path and (ROOT / path).exists():
                paths.add(path)
            elif path:
                log.warning("%s links to %s, which doesn't exist", page.src_uri, path)
    if not os.environ.get("SOURCE_URL"):
        for path in sorted(paths):
            files.append(File.generated(config, copy_name(path), content=copy_content(ROOT / path)))


def on_page_markdown(markdown, page, **_):
    source_url = os.environ.get("SOURCE_URL", "").rstrip("/")
    name = page.file.src_uri

    def rewrite(link):
        path = outside_docs(name, link[1])
        if path is None:
            return link[0]
        if source_url:
            return f"{source_url}/{path}{link[2] or ''}"
        return "../" * name.count("/") + copy_name(path)

    return indent_lists(LINK.sub(rewrite, markdown))


def on_page_content(html, **_):
    """Removes the `::` before code in a docstring, and the escape of a `|` in a table's code."""
    html = html.replace("::</p>", ":</p>")
    return re.sub(r"<td>.*</td>", lambda cell: cell[0].replace("\\|", "|"), html)
