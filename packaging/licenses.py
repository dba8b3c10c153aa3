"""Collects the licences of the third-party code in the binary.

Usage: licenses.py TARGET OUT_DIR

A crate's `license` field does not cover the C code that it bundles, so this copies every licence
file in its sources. `make deny` decides which licences are acceptable.
"""

import json
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import ziglang

ROOT = Path(__file__).resolve().parent.parent
LICENSE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice)(?!.*\.(rs|yml)$)", re.IGNORECASE)
RULE = "=" * 80
HEADER = """Third-party software in piecework

The binary includes the components below, and the Rust standard library
(rust-standard-library.*). SQLite and the IANA time zone database are in the public domain.
Zstandard is used under its BSD licence. See also NOTICE.
"""


def run(*command):
    return subprocess.check_output(command, cwd=ROOT, text=True)


def find_files(package):
    """Returns the text of each licence file in a crate, by relative path."""
    directory = Path(package["manifest_path"]).parent
    return {
        path.relative_to(directory): path.read_text("utf-8")
        for path in sorted(directory.rglob("*"))
        if LICENSE_FILE.match(path.name) and path.is_file()
    }


def find_substitute(package, packages):
    """Returns the licence of a crate that was published without its text."""
    for other in packages:
        if all(package[key] and package[key] == other[key] for key in ("repository", "license")):
            if files := find_files(other):
                return files
    if "Apache-2.0" in (package["license"] or "").split(" OR "):
        return {"LICENSE": (ROOT / "LICENSE").read_text("utf-8")}
    if package["license"] == "MIT":
        # serde's copy of these terms names no copyright holder.
        serde = next(other for other in packages if other["name"] == "serde")
        holders = ", ".join([*package["authors"], f"the contributors to {package['repository']}"])
        return {"LICENSE": f"Copyright (c) {holders}\n\n{find_files(serde)[Path('LICENSE-MIT')]}"}
    sys.exit(f"the crate {package['name']} has no licence file; handle it in {__file__}")


def list_crates(target):
    # Unlike `cargo metadata`, `cargo tree` omits what only tests and build scripts need.
    options = ["--edges=normal,no-proc-macro", "--prefix=none", f"--target={target}"]
    tree = run("cargo", "tree", "--locked", *options)
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    options = ["--format-version=1", f"--filter-platform={target}"]
    packages = json.loads(run("cargo", "metadata", "--locked", *options))["packages"]
    for package in packages:
        name, version = package["name"], package["version"]
        if package["source"] and (name, version) in linked:
            for path, text in (find_files(package) or find_substitute(package, packages)).items():
                yield f"{name} {version} ({package['license']}): {path}", text


def list_dashboard_libraries():
    bundle = (ROOT / "crates/batch/dashboard/assets/app.js").read_text("utf-8")
    texts = dict(re.findall(r"^/\*! (\S+ \S+)\n(.*?)^\*/", bundle, re.MULTILINE | re.DOTALL))
    for name, version in json.loads((ROOT / "ui/package.json").read_text())["dependencies"].items():
        yield f"{name} {version} (dashboard)", texts[f"{name} {version}"]


def list_linker_libraries():
    zig = Path(ziglang.__file__).parent
    yield "Zig compiler runtime", (zig / "LICENSE").read_text("utf-8")
    yield "LLVM libunwind", (zig / "lib/libunwind/LICENSE.TXT").read_text("utf-8")


def copy_rust_licence(target, out):
    sysroot = Path(run("rustc", "--print", "sysroot").strip())
    notices = sysroot / "share/doc/rust/COPYRIGHT-library.html"
    if notices.exists():
        shutil.copyfile(notices, out / "rust-standard-library.html")
        return
    # Debian replaces that file with its own.
    libraries = run("rustc", "--print", "target-libdir", "--target", target).strip()
    package = run("dpkg", "--search", libraries).split(":")[0]
    shutil.copyfile(f"/usr/share/doc/{package}/copyright", out / "rust-standard-library.txt")


def main(target, out):
    names_by_text = defaultdict(list)
    for name, text in [*list_crates(target), *list_dashboard_libraries(), *list_linker_libraries()]:
        names_by_text[text.strip()].append(name)
    sections = ["\n".join([RULE, *names, "", text, ""]) for text, names in names_by_text.items()]
    out.mkdir(parents=True, exist_ok=True)
    (out / "third-party.txt").write_text("\n".join([HEADER, *sections]), "utf-8")
    copy_rust_licence(target, out)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(sys.argv[1], Path(sys.argv[2]))
