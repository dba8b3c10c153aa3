"""An mdBook preprocessor that makes links written for the repository work in the book.

Chapters outside docs/, such as ARCHITECTURE.md, move to the book's top level. A link to a file that
is not part of the book becomes its text, followed by the file's path.
"""

import json
import re
import sys
from os.path import basename, dirname, exists, join, normpath, relpath

# Code comes first, so that text that looks like a link within it is left alone.
CODE_OR_LINK = re.compile(
    r"```.*?```|`[^`]*`|\[(?P<text>[^\[\]]+)\](?:\((?P<url>[^)\s]+)\)|\[(?P<label>[\w-]+)\])", re.S
)
LINK_DEFINITION = re.compile(r"^\[([\w-]+)\]: (\S+)$", re.M)


def list_chapters(items):
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from list_chapters(item["Chapter"]["sub_items"])


def rewrite_links(source, chapters):
    """Returns the Markdown of `source`. `chapters` is keyed by path in the repository."""
    chapter = chapters[source]
    definitions = dict(LINK_DEFINITION.findall(chapter["content"]))

    def rewrite(match):
        text, url = match["text"], match["url"] or definitions.get(match["label"])
        if not url or url.startswith("#") or "://" in url:
            return match[0]
        path, separator, anchor = url.partition("#")
        path = normpath(join(dirname(source), path))
        if not exists(path):
            sys.exit(f"book: broken link in {source}: {url}")
        if linked := chapters.get(path) or chapters.get(join(path, "README.md")):
            target = linked["path"]
        elif path.startswith("docs/images/"):
            target = relpath(path, "docs")
        else:
            return f"`{path}`" if path.endswith(text.strip("`/")) else f"{text} (`{path}`)"
        return f"[{text}]({relpath(target, dirname(chapter['path']) or '.')}{separator}{anchor})"

    return CODE_OR_LINK.sub(rewrite, chapter["content"])


def main():
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin)
    chapters = {
        normpath(join("docs", chapter["path"])): chapter for chapter in list_chapters(book["items"])
    }
    for source, chapter in chapters.items():
        if not source.startswith("docs/"):
            chapter["path"] = basename(source).lower()
    for source, chapter in chapters.items():
        chapter["content"] = rewrite_links(source, chapters)
    json.dump(book, sys.stdout)


main()
