#!/usr/bin/env python3
"""Finds the tests of a release that today's tests no longer contain unchanged. `.ci/released-tests --changed` uses it.

    .ci/edited_tests.py RELEASE PATH..               prints the files below these paths that were edited or deleted
    .ci/edited_tests.py --only COPY RELEASE PATH..   turns off the tests in COPY that do not depend on such a file

New items, new imports and comments change no old test. Neither does a commit with the trailer `Refactors-Tests: yes`, if it
changes nothing but tests: its version of a file takes the place of the release's.
"""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TRAILER = "Refactors-Tests: yes"
GUIDE = "docs/guide/src"
# The start of a test, or of the core's macro that makes tests.
TEST = re.compile(r"(?m)^( *#\[(tokio::)?test\b|on_each_transport!)")
# A block of Rust in the guide, with the comment before it that has its hidden lines.
EXAMPLE = re.compile(r"(?ms)^(<!-- test\n((?!-->).)*-->\n)?```rust.*?^```$")


def git(*arguments: str) -> str:
    """The output of git, or nothing if it is asked for a file that a commit does not have."""
    result = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=arguments[0] != "show")
    return result.stdout.decode(errors="surrogateescape")


def items(path: str, text: str) -> set[str]:
    """The items at the top level of a formatted Rust file, and each name that it imports. Any other file is one item."""
    if not path.endswith(".rs"):
        return {text}
    code = re.sub(r"(?m)^ *(//.*)?\n", "", text)
    found = set()
    # An item ends with a line that is not indented, and has `;` or `}` at its end.
    for item in re.sub(r"(?m)^(\S.*)?[;}]$", "\\g<0>\0", code).split("\0"):
        if imports := re.fullmatch(r"\s*use ([\w:]*::)([^;]*);", item):
            found |= {imports[1] + name for name in re.findall(r"[^\s{},]+", imports[2])}
        else:
            found.add(item.strip())
    return found - {""}


def is_edited(path: str, release: str, refactorings: list[str]) -> bool:
    expected = items(path, git("show", f"{release}:{path}"))
    for commit in refactorings:
        if expected <= items(path, git("show", f"{commit}^:{path}")):
            expected = items(path, git("show", f"{commit}:{path}"))
    today = ROOT / path
    return not expected <= items(path, today.read_bytes().decode(errors="surrogateescape") if today.exists() else "")


def edited_files(release: str, paths: list[str]) -> list[str]:
    refactorings = {}
    for commit in git("log", "--reverse", "--format=%h", f"--grep=^{TRAILER}$", f"{release}..HEAD").split():
        files = git("diff", "--no-renames", "--name-only", f"{commit}^", commit).splitlines()
        if all(re.match(r"([\w-]+/)+tests/", path) for path in files):
            refactorings[commit] = files
    changed = git("diff", "--no-renames", "--name-only", "--diff-filter=DMT", release, "--", *paths).splitlines()
    return [
        path
        for path in changed
        if is_edited(path, release, [commit for commit, files in refactorings.items() if path in files])
    ]


def turn_off_unaffected(program: Path, edited: list[Path]) -> None:
    """Turns off the tests in those modules of a test program that are not edited and name no edited module."""
    modules: dict[str, list[Path]] = {}
    for file in program.rglob("*.rs"):
        modules.setdefault(module_of(file, program), []).append(file)
    texts = {name: "".join(file.read_text(encoding="utf-8") for file in files) for name, files in modules.items()}
    affected = {module_of(file, program) for file in edited}
    # Any module may read a data file.
    if not affected <= modules.keys():
        return
    while True:
        names = "|".join(affected)
        usage = re.compile(rf"\b({names})::|\buse (crate|super)::[^;]*\b({names})\b")
        users = {name for name, text in texts.items() if usage.search(text)} - affected
        if not users:
            break
        affected |= users
    if "main" in affected:
        return
    for file in (file for name in modules.keys() - affected for file in modules[name]):
        text = file.read_text(encoding="utf-8")
        file.write_text(TEST.sub(r"#[cfg(any())] \g<0>", text), encoding="utf-8")


def turn_off_unchanged_examples(copy: Path) -> None:
    """Turns off those code blocks of the guide in COPY that today's guide has, too, with the same hidden lines."""
    today = "".join(page.read_text(encoding="utf-8") for page in (ROOT / GUIDE).glob("*.md"))
    unchanged = {block[0] for block in EXAMPLE.finditer(today)}
    for page in (copy / GUIDE).glob("*.md"):
        text = EXAMPLE.sub(
            lambda block: block[0].replace("```rust", "```rust,ignore") if block[0] in unchanged else block[0],
            page.read_text(encoding="utf-8"),
        )
        page.write_text(text, encoding="utf-8")


def module_of(file: Path, program: Path) -> str:
    return file.relative_to(program).parts[0].removesuffix(".rs")


def main() -> None:
    if sys.argv[1] != "--only":
        print(*edited_files(sys.argv[1], sys.argv[2:]), sep="\n")
        return
    copy = Path(sys.argv[2])
    edited = [copy / path for path in edited_files(sys.argv[3], sys.argv[4:])]
    turn_off_unchanged_examples(copy)
    for tests in copy.glob("gorums-*/tests"):
        programs = [main.parent for main in tests.glob("*/main.rs")]
        names = {program.name for program in programs} | {file.stem for file in tests.glob("*.rs")}
        in_package = [file for file in edited if file.is_relative_to(tests)]
        # All programs may use a file that belongs to none.
        if any(module_of(file, tests) not in names for file in in_package):
            continue
        for program in programs:
            if in_program := [file for file in in_package if file.is_relative_to(program)]:
                turn_off_unaffected(program, in_program)


if __name__ == "__main__":
    main()
