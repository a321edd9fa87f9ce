#!/usr/bin/env python3
"""Compares what the compiler says about each file in `tests/macros/tests/ui/fail` with the `.stderr` file beside it.

With BLESS=1, it writes those that differ. trybuild does the same, but compiles all dependencies once more.
"""

import difflib
import json
import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PACKAGE = "tests/macros"
WORK = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "macro-errors"
# The compiler's own words change with its version, so other versions compare them only in CI.
RECORDED_WITH = "rustc 1.95."
SKIPPED = 77
# This package depends on all that the files use.
DEPENDENCIES_OF = "guide"


def without_library_lines(diagnostic: str) -> str:
    """Leaves out the line numbers of the library's files, which change with any edit there."""
    lines, is_library = [], False
    for line in diagnostic.replace(f"{PACKAGE}/", "").splitlines():
        if place := re.match(r"( *(?:-->|:::) )(.*):\d+:\d+$", line):
            is_library = not place[2].startswith("tests/ui/")
            if is_library:
                line = f"{place[1]}$WORKSPACE/{place[2].removeprefix(f'{ROOT}/')}"
        elif is_library:
            line = re.sub(r"^ *\d+(?= \|)", lambda number: " " * len(number[0]), line)
        lines.append(line)
    return "\n".join(lines).rstrip() + "\n"


def diagnostics(source: Path) -> str:
    command = ["rustc", f"@{WORK / DEPENDENCIES_OF}", str(source.relative_to(ROOT)), "--emit=metadata"]
    command += [f"--out-dir={WORK}", "--error-format=json", "--diagnostic-width=140", "--verbose", "-Adead_code"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if result.returncode == 0:
        sys.exit(f"{source} compiles, but has to fail")
    messages = [json.loads(line) for line in result.stderr.splitlines()]
    # Those without a place only sum up the others.
    return "\n".join(without_library_lines(message["rendered"]) for message in messages if message["spans"])


def unindented(text: str) -> list[str]:
    """The lines without their indentation, which depends on the digits of the library's line numbers."""
    return [line.strip() for line in text.splitlines()]


def main() -> int:
    compiler = subprocess.run(["rustc", "--version"], capture_output=True, text=True, check=True).stdout
    blesses = os.environ.get("BLESS") == "1"
    if not (compiler.startswith(RECORDED_WITH) or blesses or os.environ.get("CI")):
        print(f"the expected errors are those of {RECORDED_WITH}x")
        return SKIPPED
    subprocess.run([ROOT / ".ci/arguments", WORK], check=True)
    # A user's crate does not have the lints of this workspace.
    arguments = WORK / DEPENDENCIES_OF
    arguments.write_text(re.sub(r"(?m)^--(allow|warn|deny|forbid)=.*\n", "", arguments.read_text()))

    sources, wrong = sorted(ROOT.glob(f"{PACKAGE}/tests/ui/fail/*.rs")), 0
    for source in sources:
        saved, actual = source.with_suffix(".stderr"), diagnostics(source)
        expected = saved.read_text(encoding="utf-8") if saved.exists() else ""
        difference = list(difflib.unified_diff(unindented(expected), unindented(actual), str(saved), lineterm=""))
        if difference and blesses:
            saved.write_text(actual, encoding="utf-8")
        elif difference:
            print(*difference, sep="\n")
            wrong += 1
    print(f"{len(sources) - wrong} passed, {wrong} failed")
    if wrong:
        print("if the new errors are right, run this with BLESS=1")
    return int(wrong > 0 or not sources)


if __name__ == "__main__":
    sys.exit(main())
