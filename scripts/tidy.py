#!/usr/bin/env python3
"""The house rules that neither rustfmt nor clippy knows, checked over every Rust, Python and shell file.
Also checks the links in Markdown files, and the pages of the manual that other files name.

Prints one line for each breach (path:line: what) and ends with status 1 if there was any. Reads only.
Usage: scripts/tidy.py [ROOT]
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from urllib.parse import unquote

FILE_LINES = 600
FUNCTION_LINES = 70
LINE_CHARS = 120
SUFFIXES = {".rs", ".py", ".sh"}
FORBIDDEN_NAMES = re.compile(r"^(util|utils|common|helper|helpers|manager|misc)\.rs$|_impl\.rs$")
# Spelled in pieces so that this file does not report itself.
LEFTOVERS = re.compile(r"\b(TO" r"DO|FIX" r"ME|X" r"XX)\b|\b(db" r"g|to" r"do|unimple" r"mented)!\s*\(")
# The pure crates take time, randomness, files and threads from nowhere.
PURE_CRATES = ("access", "percolator", "placement")
IMPURE = re.compile(r"\bstd::(thread|fs|net|process)\b|\b(SystemTime|Instant)\b|\brand::")
UNIT_TESTS = re.compile(r"(^|_)tests\.rs$")
# What a server's errors and logs are made in: keys stand there as `ShownKey` has them, or `--redact-keys` misses them.
LOGGING_CRATES = ("client", "engine", "gateway", "percolator", "placement", "raftstore", "server", "transport")
KEY = r"\b(?:\w*_)?(?:keys?|primary|bound|secondar(?:y|ies))\b"
BARE_KEY = re.compile(KEY + r"(?:\(\))?\s*\.escape_ascii\(")
LOGS = re.compile(r"\b(?:crit|error|warn|info|debug|trace)!\s*\(")
LOGGED_KEY = re.compile(r"=>\s*[^,;]*?(?:" + KEY + r"|\b(?:start|end)_key\b)")
# A search for two words or more in a text: rewording the text would change behaviour.
PHRASE_SEARCH = re.compile(
    r'\.(?:contains|starts_with|ends_with|strip_prefix|strip_suffix|r?split_once)\(\s*"[^"]*[A-Za-z] [A-Za-z]'
)
# Where the messages of earlier releases, the untyped errors of libraries, and the labels of PEM blocks are classified.
PHRASE_READERS = (
    "proto/src/errors/released.rs", "client/src/rpc/foreign_text.rs", "engine/src/error.rs", "engine/src/rocks/",
    "nokv/src/certs/pem_file.rs",
)
MODULE = re.compile(r"^(?:#\[[^\]]*\]\s*)*(?:pub(?:\([^)]*\))? )?mod (\w+);", re.MULTILINE)
TEST_PATH = re.compile(r'^\[\[test\]\]\n(?:[^\[\n].*\n)*?path = "(.*?)"', re.MULTILINE)
# Commands and handlers reach these only through the executor's `admission/` and `commit_order/`.
COMMANDS = ("server/src/executor/", "server/src/service/handlers/")
OWNERS = ("server/src/executor/admission/", "server/src/executor/commit_order/")
OWNED = re.compile(
    r"\bstandby_mark\b|\bdisk_check\b(?!::)|\bis_counter\b|\.timestamps?\(|\bProposal\s*(?:\{|::)"
    r"|\braftstore(?:\(\))?\s*\.(?:\w+_)?(?:view|propose)\w*\("
)
STRAY_IGNORE = re.compile(r"#\[ignore\s*\]")


def main(root):
    breaches = []
    everything = repository_files(root)
    files = [path for path in everything if path.suffix in SUFFIXES]
    for path in files:
        text = (root / path).read_text(encoding="utf-8")
        breaches += check_file(path, text)
    breaches += check_reached(root, files)
    breaches += check_links(root, everything)
    for path, line, what in breaches:
        print(f"{path}:{line}: {what}")
    return 1 if breaches else 0


def repository_files(root):
    """Every file that is, or would be, under version control; without git, every file outside target folders."""
    listed = subprocess.run(
        ["git", "-C", str(root), "ls-files", "-z", "--cached", "--others", "--exclude-standard"],
        capture_output=True, text=True, check=False,
    )
    if listed.returncode == 0:
        names = [Path(name) for name in listed.stdout.split("\0") if name]
    else:
        names = [p.relative_to(root) for p in root.rglob("*") if "target" not in p.relative_to(root).parts]
    return sorted(p for p in set(names) if (root / p).is_file())


def check_file(path, text):
    """All rules that look at one file alone."""
    lines = text.splitlines()
    breaches = []
    if len(lines) >= FILE_LINES:
        breaches.append((path, len(lines), f"file has {len(lines)} lines; it must stay under {FILE_LINES}"))
    for number, line in enumerate(lines, 1):
        if len(line) > LINE_CHARS:
            breaches.append((path, number, f"line has {len(line)} characters; the limit is {LINE_CHARS}"))
        if LEFTOVERS.search(line):
            breaches.append((path, number, "leftover marker: do it, or say in docs/limits.md that it is absent"))
    if path.suffix == ".rs":
        breaches += check_rust(path, text, lines)
    functions = {".rs": rust_functions, ".sh": shell_functions, ".py": python_functions}[path.suffix](text)
    for name, first, length in functions:
        if length >= FUNCTION_LINES:
            breaches.append((path, first, f"function {name} has {length} lines; it must stay under {FUNCTION_LINES}"))
    return breaches


def check_rust(path, text, lines):
    """The rules for Rust files alone: name, opening words, ignored tests, purity."""
    breaches = []
    if FORBIDDEN_NAMES.search(path.name):
        breaches.append((path, 1, f"the name {path.name} says nothing: name the file by what it does"))
    if len(lines) < 2 or not all(line.startswith("//!") for line in lines[:2]):
        breaches.append((path, 1, "a file opens with at least two lines of //! that say what it is for"))
    code = blank_rust(text).splitlines()
    pure = path.parts[0] in PURE_CRATES and "src" in path.parts and not UNIT_TESTS.search(path.name)
    for number, line in enumerate(code, 1):
        if STRAY_IGNORE.search(line):
            breaches.append((path, number, "an ignored test states its reason: #[ignore = \"why\"]"))
        if pure and IMPURE.search(line):
            breaches.append((path, number, "this crate takes time, randomness, disk and threads as arguments"))
    is_test = UNIT_TESTS.search(path.name) or "tests" in path.parts
    if path.parts[0] in LOGGING_CRATES and "src" in path.parts and not is_test:
        breaches += [(path, number, BARE_KEY_SAID) for number in bare_keys(text)]
    if "src" in path.parts and not is_test and not path.as_posix().startswith(PHRASE_READERS):
        breaches += [(path, number, PHRASE_SAID) for number in phrase_searches(text)]
    if path.as_posix().startswith(COMMANDS) and not path.as_posix().startswith(OWNERS) and not is_test:
        breaches += [(path, number, OWNED_SAID) for number in owned_uses(text)]
    return breaches


OWNED_SAID = "a command bypasses the executor's checks: call a method of admission/ or commit_order/"


def owned_uses(text: str) -> list[int]:
    """Lines before the file's unit tests that use what only admission or commit order may use."""
    code = blank_rust(text.split("\n#[cfg(test)]\nmod ")[0])
    return [code.count("\n", 0, it.start()) + 1 for it in OWNED.finditer(code)]


PHRASE_SAID = "a branch on the wording of a message: use a type, or a code of nokv_proto::errors"


def phrase_searches(text: str) -> list[int]:
    """Lines before the file's unit tests that search a text for a phrase."""
    text = text.split("\n#[cfg(test)]\nmod ")[0]
    code = blank_rust(text)
    return [text.count("\n", 0, it.start()) + 1 for it in PHRASE_SEARCH.finditer(text) if code[it.start()] == "."]


BARE_KEY_SAID = "a key in an error or a log: show it by nokv_engine::ShownKey, so that --redact-keys finds it"


def bare_keys(text):
    """Lines before the file's unit tests that make a text of a key, or log one, without the wrapper for it."""
    text = text.split("\n#[cfg(test)]\nmod ")[0]
    # Formats of errors stand in attributes, so only comments are left out.
    lines = [line.split("//")[0] for line in text.splitlines()]
    found = {number for number, line in enumerate(lines, 1) if BARE_KEY.search(line)}
    code = blank_rust(text)
    for start in LOGS.finditer(code):
        call = code[start.end():matching_parenthesis(code, start.end())]
        for value in LOGGED_KEY.finditer(call):
            if "ShownKey" not in value.group():
                found.add(code.count("\n", 0, start.end() + value.start()) + 1)
    return sorted(found)


def check_reached(root: Path, files: list[Path]) -> list[tuple[Path, int, str]]:
    """Every Rust file under a tests/ folder is compiled: cargo does not report one that nothing declares."""
    rust = {(root / path).resolve(): path for path in files if path.suffix == ".rs"}
    tests = {file: path for file, path in rust.items() if "tests" in path.parts}
    crates = {root / folder for path in tests.values() for folder in path.parents}
    pending = [(file, file.parent) for crate in crates for file in crate_roots(crate)]
    reached = set()
    while pending:
        file, folder = pending.pop()
        file = file.resolve()
        if file in rust and file not in reached:
            reached.add(file)
            pending += declared_modules(file, folder)
    return [(path, 1, UNREACHED_SAID) for file, path in tests.items() if file not in reached]


UNREACHED_SAID = "this file is never compiled: declare it with `mod`, or as a [[test]] in Cargo.toml"


def crate_roots(crate: Path) -> list[Path]:
    """The files at which cargo begins, if the folder is a crate."""
    if not (crate / "Cargo.toml").is_file():
        return []
    manifest = (crate / "Cargo.toml").read_text(encoding="utf-8")
    roots = [crate / path for path in ("src/lib.rs", "src/main.rs", *TEST_PATH.findall(manifest))]
    if not re.search(r"^autotests = false", manifest, re.MULTILINE):
        roots += [*crate.glob("tests/*.rs"), *crate.glob("tests/*/main.rs")]
    return roots


def declared_modules(file: Path, folder: Path) -> list[tuple[Path, Path]]:
    """The files that the `mod` lines of a file may mean, each with the folder of its own modules."""
    text = file.read_text(encoding="utf-8")
    code = blank_rust(text) if MODULE.search(text) else ""
    found = []
    for module in MODULE.finditer(code):
        if path := re.search(r'#\[path = "(.*?)"', text[module.start():module.end()]):
            found.append((file.parent / path[1], (file.parent / path[1]).parent))
        else:
            own = folder / module[1]
            found += [(own.with_suffix(".rs"), own), (own / "mod.rs", own)]
    return found


FENCED_CODE = re.compile(r"^ *(```+|~~~+).*?^ *\1", re.MULTILINE | re.DOTALL)
INLINE_CODE = re.compile(r"(`+).+?\1")
LINK = re.compile(r'(?:\]\(|^\[[^\]^]+\]: +|\b(?:src|href)=")([^\s)"]+)', re.MULTILINE)
URL = re.compile(r"\b[a-z][a-z+]*://\S+|\bmailto:\S+")
MANUAL_PAGE = re.compile(r"(?<![\w-])(docs/[\w/-]+\.md(?:#[\w-]+)?)")


def check_links(root: Path, files: list[Path]) -> list[tuple[Path, int, str]]:
    """Every relative link in a Markdown file resolves, and so does every page of the manual that another file names."""
    anchors_of = cache(lambda page: anchors(page.read_text(encoding="utf-8")))
    breaches = []
    for path in files:
        text = (root / path).read_text(encoding="utf-8", errors="replace")
        base = root / path.parent if path.suffix == ".md" else root
        for line, link in links(text, is_markdown=path.suffix == ".md"):
            name, _, anchor = unquote(link).partition("#")
            target = (base / name if name else root / path).resolve()
            if not target.exists():
                breaches.append((path, line, f"broken link {link}: the file does not exist"))
            elif anchor and target.suffix == ".md" and anchor not in anchors_of(target):
                breaches.append((path, line, f"broken link {link}: the page has no such heading"))
    return breaches


def links(text: str, is_markdown: bool) -> Iterator[tuple[int, str]]:
    """The line and target of each relative link in Markdown, or of each path of a manual page in other text."""
    if is_markdown:
        text = INLINE_CODE.sub("", without_code_blocks(text))
    elif ".md" not in text:
        return
    text = URL.sub(")", text)
    for found in (LINK if is_markdown else MANUAL_PAGE).finditer(text):
        yield text.count("\n", 0, found.start()) + 1, found[1]


def without_code_blocks(page: str) -> str:
    """The page with empty lines in place of its fenced code blocks."""
    return FENCED_CODE.sub(lambda block: "\n" * block[0].count("\n"), page)


def anchors(page: str) -> set[str]:
    """The page's HTML ids, and the anchors that GitHub derives from its headings."""
    page = without_code_blocks(page)
    found = set(re.findall(r'<a (?:id|name)="([^"]+)"', page))
    for heading in re.findall(r"^#{1,6} +(.+?) *$", page, re.MULTILINE):
        title = re.sub(r"\]\([^)]*\)", "", heading).lower()
        anchor = first = re.sub(r"[^\w -]", "", title).replace(" ", "-")
        repeats = 0
        while anchor in found:
            repeats += 1
            anchor = f"{first}-{repeats}"
        found.add(anchor)
    return found


def blank_rust(text):
    """Rust text of the same shape in which comments, strings and character literals are spaces."""
    token = re.compile(
        r"//[^\n]*"
        r"|/\*"
        r"|\b[bc]?r(?P<hashes>#*)\".*?\"(?P=hashes)"
        r"|\b[bc]?\"(?:\\.|[^\"\\])*\"|\"(?:\\.|[^\"\\])*\""
        r"|b?'(?:\\(?:u\{[^}]*\}|x..|.)|[^\\'\n])'",
        re.DOTALL,
    )
    out, at = [], 0
    while found := token.search(text, at):
        end = found.end() if found.group() != "/*" else comment_end(text, found.end())
        out.append(text[at:found.start()])
        out.append(re.sub(r"[^\n]", " ", text[found.start():end]))
        at = end
    return "".join(out) + text[at:]


def comment_end(text, at):
    """The end of a block comment whose opening ends at `at`; they nest."""
    depth = 1
    while depth:
        found = re.compile(r"/\*|\*/").search(text, at)
        if not found:
            return len(text)
        depth += 1 if found.group() == "/*" else -1
        at = found.end()
    return at


def rust_functions(text):
    """(name, first line, number of lines) of each function that has a body."""
    code = blank_rust(text)
    found = []
    for start in re.finditer(r"\bfn\s+(\w+)", code):
        body = body_start(code, start.end())
        if body is None:
            continue
        end = matching_brace(code, body)
        first = code.count("\n", 0, start.start()) + 1
        found.append((start.group(1), first, code.count("\n", 0, end) + 2 - first))
    return found


def body_start(code, at):
    """The place of the function's opening brace, or None for a declaration. Array types hold semicolons."""
    depth = 0
    for i in range(at, len(code)):
        if code[i] in "([":
            depth += 1
        elif code[i] in ")]":
            depth -= 1
        elif depth == 0 and code[i] in "{;":
            return i if code[i] == "{" else None
    return None


def matching_brace(code, at):
    """The place of the brace that closes the one at `at`."""
    depth = 0
    for i in range(at, len(code)):
        if code[i] == "{":
            depth += 1
        elif code[i] == "}":
            depth -= 1
            if depth == 0:
                return i
    return len(code)


def matching_parenthesis(code, at):
    """The place of the parenthesis that closes the one before `at`."""
    depth = 1
    for i in range(at, len(code)):
        depth += {"(": 1, ")": -1}.get(code[i], 0)
        if depth == 0:
            return i
    return len(code)


def shell_functions(text):
    """As rust_functions; in our scripts a function ends at the first closing brace in the first column."""
    found, name, first = [], None, 0
    for number, line in enumerate(text.splitlines(), 1):
        start = re.match(r"(\w+)\(\) \{", line)
        if start and not line.rstrip().endswith("}"):
            name, first = start.group(1), number
        elif line.startswith("}") and name:
            found.append((name, first, number - first + 1))
            name = None
    return found


def python_functions(text):
    """As rust_functions; a function ends before the next line that is indented no deeper."""
    found, lines = [], text.splitlines()
    for number, line in enumerate(lines, 1):
        start = re.match(r"(\s*)(?:async )?def (\w+)", line)
        if start:
            last = number
            for later, body in enumerate(lines[number:], number + 1):
                indent = len(body) - len(body.lstrip())
                if body.strip() and indent <= len(start.group(1)) and body.strip()[0] not in ")]":
                    break
                last = later if body.strip() else last
            found.append((start.group(2), number, last - number + 1))
    return found


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1] if len(sys.argv) > 1 else Path(__file__).parent.parent).resolve()))
