"""Each rule of scripts/tidy.py finds its breach, and only that: every case shows a text and the exact complaints."""

import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))
import tidy  # noqa: E402

HEAD = "//! One.\n//! Two.\n"


def complaints(name, text):
    """What the rules for one file say, without the path."""
    return [(line, what.split(";")[0].split(":")[0]) for _, line, what in tidy.check_file(Path(name), text)]


class OneFile(unittest.TestCase):
    def test_a_sound_file_has_no_complaint(self):
        self.assertEqual(complaints("engine/src/read.rs", HEAD + "fn f() {}\n"), [])

    def test_a_branch_on_a_phrase(self) -> None:
        text = HEAD + 'fn f() { if why.contains("try again") {} }\n'
        self.assertEqual(complaints("a/src/b.rs", text), [(3, "a branch on the wording of a message")])
        for name in ("proto/src/errors/released.rs", "a/tests/b.rs", "a/src/b_tests.rs"):
            self.assertEqual(complaints(name, text), [])
        for line in ('a.ends_with(".sst");', '// a.contains("b c")', '#[cfg(test)]\nmod t { a.contains("b c") }'):
            self.assertEqual(complaints("a/src/b.rs", HEAD + line + "\n"), [])

    def test_only_admission_and_commit_order_use_their_state(self):
        uses = ("view.standby_mark()", "self.disk_check.get()", "ts.is_counter()", "oracle.timestamps(1)",
                "Proposal { batch }", "Proposal::new(batch)", "self.raftstore.view(at)", "raftstore\n.propose(it)")
        expected = [(3, "a command bypasses the executor's checks")]
        for use in uses:
            text = HEAD + use + "\n"
            for name in ("executor/raw.rs", "service/handlers/raw.rs"):
                self.assertEqual(complaints("server/src/" + name, text), expected)
            for name in ("executor/admission/mod.rs", "executor/commit_order/mod.rs", "executor/tests/a.rs", "a.rs"):
                self.assertEqual(complaints("server/src/" + name, text), [])
        self.assertEqual(complaints("server/src/executor/raw.rs", HEAD + "self.view(at); // is_counter\n"), [])

    def test_length_of_a_file(self):
        self.assertEqual(complaints("a/src/b.rs", HEAD + "\n" * 597), [])
        self.assertEqual(complaints("a/src/b.rs", HEAD + "\n" * 598), [(600, "file has 600 lines")])

    def test_length_of_a_function(self):
        def function(lines):
            return HEAD + "fn long(x: [u8; 4]) -> [u8; 4] {\n" + "    // }\n" * (lines - 2) + "}\nfn short() {}\n"

        self.assertEqual(complaints("a/src/b.rs", function(69)), [])
        self.assertEqual(complaints("a/src/b.rs", function(70)), [(3, "function long has 70 lines")])

    def test_braces_in_strings_and_characters_do_not_end_a_function(self):
        body = ['    let _ = "}";', "    let _ = '}';", '    let _ = r#"}"}"#;', "    /* } /* } */ } */"]
        text = HEAD + "fn long<'a>(x: &'a str) {\n" + "\n".join(body * 17) + "\n}\n"
        self.assertEqual(complaints("a/src/b.rs", text), [(3, "function long has 70 lines")])

    def test_a_declaration_has_no_body(self):
        text = HEAD + "trait T {\n    fn f(&self);\n" + "\n" * 80 + "}\n"
        self.assertEqual(complaints("a/src/b.rs", text), [])

    def test_opening_words(self):
        expected = [(1, "a file opens with at least two lines of //! that say what it is for")]
        self.assertEqual(complaints("a/src/b.rs", "//! One.\nfn f() {}\n"), expected)

    def test_names_that_say_nothing(self):
        for name in ("util.rs", "common.rs", "helpers.rs", "manager.rs", "store_impl.rs"):
            self.assertEqual(len(complaints(f"a/src/{name}", HEAD)), 1, name)
        self.assertEqual(complaints("a/src/utilise.rs", HEAD), [])

    def test_leftovers(self):
        for marker in ("// TO" + "DO: later", "// FIX" + "ME", "todo" + "!()", "    db" + "g!(x);"):
            self.assertEqual(len(complaints("a/src/b.rs", HEAD + marker + "\n")), 1, marker)

    def test_ignored_tests_say_why(self):
        self.assertEqual(len(complaints("a/src/b.rs", HEAD + "#[ignore]\nfn f() {}\n")), 1)
        self.assertEqual(complaints("a/src/b.rs", HEAD + '#[ignore = "needs root"]\nfn f() {}\n'), [])

    def test_the_pure_crate_reads_no_clock(self):
        text = HEAD + "use std::time::Instant;\n"
        self.assertEqual(len(complaints("percolator/src/get.rs", text)), 1)
        self.assertEqual(complaints("server/src/get.rs", text), [])
        self.assertEqual(complaints("percolator/src/get.rs", HEAD + "// no Instant here\n"), [])

    def test_keys_are_logged_by_their_wrapper(self):
        def reported(*lines, path="server/src/get.rs"):
            return [line - 2 for line, _ in complaints(path, "\n".join([HEAD.strip(), *lines, ""]))]

        self.assertEqual(reported('format!("{}", lock.key.escape_ascii())', "let n = body.escape_ascii();"), [1])
        self.assertEqual(reported('#[error("{}", .primary.escape_ascii())]', "/// `key.escape_ascii()`"), [1])
        self.assertEqual(reported('info!(log, "split";', '  "region" => id, "at" => %region.end_key);'), [2])
        self.assertEqual(reported('info!(log, "split"; "at" => %ShownKey::new(&key), "keys" => 3);'), [])
        self.assertEqual(reported("#[cfg(test)]", "mod tests {", "    key.escape_ascii();", "}"), [])
        self.assertEqual(reported("println!(key.escape_ascii());", path="nokv/src/cli/get.rs"), [])

    def test_long_lines(self):
        self.assertEqual(complaints("a.sh", "#" * 120 + "\n"), [])
        self.assertEqual(complaints("a.sh", "#" * 121 + "\n"), [(1, "line has 121 characters")])

    def test_functions_of_scripts(self):
        shell = "f() {\n" + "  true\n" * 68 + "}\n"
        self.assertEqual(complaints("a.sh", shell), [(1, "function f has 70 lines")])
        python = "def f():\n" + "    pass\n" * 69 + "\n\ndef g():\n    pass\n"
        self.assertEqual(complaints("a.py", python), [(1, "function f has 70 lines")])


class ReachedTests(unittest.TestCase):
    MANIFEST = 'autotests = false\n\n[[test]]\nname = "a"\npath = "tests/main.rs"\n'

    def unreached(self, files: dict[str, str], manifest: str = MANIFEST) -> list[str]:
        with tempfile.TemporaryDirectory() as folder:
            root, tests = Path(folder), Path("a/tests")
            for name, text in files.items():
                (root / tests / name).parent.mkdir(parents=True, exist_ok=True)
                (root / tests / name).write_text(text)
            (root / "a/Cargo.toml").write_text(manifest)
            breaches = tidy.check_reached(root, [tests / name for name in files])
            return [str(path.relative_to(tests)) for path, _, _ in breaches]

    def test_modules_and_paths_are_followed(self) -> None:
        main = 'mod b;\n#[path = "../tests/x/y.rs"]\n#[allow(dead_code)]\npub mod z;\n'
        files = {"main.rs": main, "b.rs": "pub(crate) mod c;\n", "b/c/mod.rs": "", "x/y.rs": "mod w;\n", "x/w.rs": ""}
        self.assertEqual(self.unreached(files), [])

    def test_comments_and_unreached_files_declare_nothing(self) -> None:
        files = {"main.rs": "// mod b;\n/*\nmod b;\n*/\n", "b.rs": "mod c;\n", "b/c.rs": ""}
        self.assertEqual(self.unreached(files), ["b.rs", "b/c.rs"])

    def test_cargo_finds_executables_unless_autotests_is_off(self) -> None:
        files = {"b.rs": "", "c/main.rs": "", "c/d.rs": ""}
        self.assertEqual(self.unreached(files, manifest=""), ["c/d.rs"])
        self.assertEqual(self.unreached(files), list(files))


class Links(unittest.TestCase):
    # Spelled in pieces, so that the check does not look for these pages in the repository.
    PAGE, MISSING = "docs" + "/page.md", "docs" + "/missing.md"
    TEXT = '# Run `nokv txn`, or [not](page.md)\n## Twice\n## Twice\n<a id="old"></a>\n```sh\n# comment\n```\n'

    def broken(self, name: str, text: str) -> list[tuple[int, str]]:
        with tempfile.TemporaryDirectory() as folder:
            root, files = Path(folder), {self.PAGE: self.TEXT, name: text}
            for path, content in files.items():
                (root / path).parent.mkdir(parents=True, exist_ok=True)
                (root / path).write_text(content)
            breaches = tidy.check_links(root, [Path(path) for path in files])
            return [(line, what.removeprefix("broken link ").split(": ")[0]) for _, line, what in breaches]

    def test_links_resolve_from_the_folder_of_their_page(self) -> None:
        text = f"[a](../{self.PAGE}) [b](../docs)\n[c]({self.PAGE})\n"
        self.assertEqual(self.broken("sim/README.md", text), [(2, self.PAGE)])

    def test_anchors_are_headings_or_ids(self) -> None:
        for anchor in ("run-nokv-txn-or-not", "twice", "twice-1", "old"):
            self.assertEqual(self.broken("a.md", f"[a]({self.PAGE}#{anchor})"), [])
        for anchor in ("twice-2", "Twice", "comment"):
            self.assertEqual(self.broken("a.md", f"[a]({self.PAGE}#{anchor})"), [(1, f"{self.PAGE}#{anchor}")])
        self.assertEqual(self.broken("a.md", "# Here\n[a](#here) [b](#twice)"), [(2, "#twice")])

    def test_images_and_link_definitions_are_checked(self) -> None:
        text = '![a](a.png)\n<img src="b.png">\n[c]: c.md\n[`d`](d.md "title")\n'
        self.assertEqual(self.broken("a.md", text), [(1, "a.png"), (2, "b.png"), (3, "c.md"), (4, "d.md")])

    def test_code_and_urls_are_not_links(self) -> None:
        text = "`[a](a)` [b](https://example.com/b.md)\n```go\nf[T](c)\n```\n[d](d)\n"
        self.assertEqual(self.broken("a.md", text), [(5, "d")])

    def test_other_files_name_pages_that_exist(self) -> None:
        text = f'see {self.PAGE}.\ninclude_str!("../{self.MISSING}")\nhttps://example.com/{self.MISSING}\n'
        self.assertEqual(self.broken("a/src/lib.rs", text), [(2, self.MISSING)])
        text = f"runbook: {self.PAGE}#twice\nrunbook: {self.PAGE}#never\n"
        self.assertEqual(self.broken("rules.yml", text), [(2, f"{self.PAGE}#never")])


if __name__ == "__main__":
    unittest.main()
