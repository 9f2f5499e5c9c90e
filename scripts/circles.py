#!/usr/bin/env python3
"""Finds modules that import each other in a circle, in each crate and each folder of it.

A module and what it contains count as one: only arrows between the children of one module are looked at. A name that a
module passes on by `pub use` belongs to the module that it comes from. Tests may import what they like.
"""

import re
import sys
from collections import defaultdict
from pathlib import Path

WORD = r"[A-Za-z_]\w*"


def plain(text):
    """The code without comments, strings and the tests at the end, each line where it was."""
    tests = re.search(r"^#\[cfg\(test\)\]\n(?:#.*\n)*mod \w+ \{", text, re.M)
    text = text[: tests.start()] if tests else text
    blank = lambda found: re.sub(r"[^\n]", " ", found[0])
    strings = r'//[^\n]*|r#"(?s:.*?)"#|"(?:\\(?s:.)|[^"\\])*"|\'(?:\\.|[^\'\\\n])\''
    return re.sub(strings, blank, text)


def branches(tree):
    """The paths of `a::{b, c::{d, e as f}}`, each with the name that it gets."""
    tree = tree.strip()
    head, brace, rest = tree.partition("{")
    if not brace:
        path, _, name = tree.partition(" as ")
        parts = [part.strip() for part in path.split("::")]
        yield parts, name.strip() or parts[-1]
        return
    prefix = [part.strip() for part in head.split("::") if part.strip()]
    depth, start = 0, 0
    rest = rest.rstrip().removesuffix("}") + ","
    for at, sign in enumerate(rest):
        depth += (sign == "{") - (sign == "}")
        if sign == "," and depth == 0:
            if rest[start:at].strip():
                for parts, name in branches(rest[start:at]):
                    parts = parts if parts != ["self"] else []
                    yield prefix + parts, name if parts else prefix[-1]
            start = at + 1


class Crate:
    def __init__(self, source):
        self.files = {}
        for file in sorted(source.rglob("*.rs")):
            parts = file.relative_to(source).with_suffix("").parts
            if "tests" in parts or parts[0] in ("bin", "main"):
                continue
            module = parts[:-1] if parts[-1] in ("mod", "lib") else parts
            self.files[module] = (file, plain(file.read_text()))
        self.passed_on = {}
        self.found = []
        for module, (file, text) in self.files.items():
            self.read(module, file, text)

    def read(self, module, file, text):
        uses = r"(pub(?:\([^)]*\))? )?\buse ([^;]+);"
        for use in re.finditer(uses, text):
            for path, name in branches(use[2]):
                target = self.absolute(module, path)
                if use[1] and target:
                    self.passed_on[(*module, name)] = target
                self.note(module, file, text, use.start(), target)
        rest = re.sub(uses, lambda found: re.sub(r"[^\n]", " ", found[0]), text)
        for path in re.finditer(rf"\b(?:crate|super)(?:::{WORD})+", rest):
            self.note(module, file, text, path.start(), self.absolute(module, path[0].split("::")))

    def note(self, module, file, text, at, target):
        if target:
            self.found.append((module, target, f"{file}:{text.count(chr(10), 0, at) + 1}"))

    def absolute(self, module, path):
        """From the root of the crate; `None` for what another crate has."""
        at = list(module)
        if path[0] == "crate":
            at, path = [], path[1:]
        elif path[0] not in ("self", "super"):
            return (*module, *path) if (*module, path[0]) in self.files else None
        while path and path[0] in ("self", "super"):
            at = at[:-1] if path[0] == "super" else at
            path = path[1:]
        return (*at, *path)

    def home(self, target):
        """The module where it is written."""
        for _ in range(9):
            ends = (end for end in range(len(target), 0, -1) if target[:end] in self.passed_on)
            if (end := next(ends, None)) is None or target[:end] in self.files:
                break
            target = self.passed_on[target[:end]] + target[end:]
        while target and target not in self.files:
            target = target[:-1]
        return target

    def arrows(self):
        """By folder: which child imports which, and where."""
        folders = defaultdict(lambda: defaultdict(lambda: defaultdict(list)))
        for module, target, place in self.found:
            target = self.home(target)
            shared = 0
            while shared < min(len(module), len(target)) and module[shared] == target[shared]:
                shared += 1
            if shared < min(len(module), len(target)):
                folders[module[:shared]][module[shared]][target[shared]].append(place)
        return folders


def reached(arrows, start):
    seen, left = set(), [start]
    while left:
        for target in arrows.get(left.pop(), ()):
            if target not in seen:
                seen.add(target)
                left.append(target)
    return seen


def rings(arrows):
    """The groups of modules that reach each other."""
    reach = {module: reached(arrows, module) for module in arrows}
    return {frozenset(m for m in reach[n] if n in reach.get(m, ())) for n in reach if n in reach[n]}


def main():
    crates = [Path(name) for name in sys.argv[1:]] or sorted(it.parent for at in ("crates/*", "chaos-tests/*", "bench") for it in Path().glob(f"{at}/src"))
    circles = 0
    for crate in crates:
        for folder, arrows in Crate(crate / "src").arrows().items():
            for ring in sorted(rings(arrows), key=sorted):
                circles += 1
                print(f"{'/'.join((str(crate), 'src', *folder))}: {', '.join(sorted(ring))} import each other")
                inside = [(len(places), places[0], m, t) for m in ring for t, places in arrows[m].items() if t in ring]
                # The rarest first: it is most likely the new one, and the easiest to turn.
                for count, place, module, target in sorted(inside):
                    print(f"    {module} -> {target}: {place}" + (f" and {count - 1} more" if count > 1 else ""))
    sys.exit(f"{circles} circles of modules: turn an arrow of each" if circles else 0)


main()
