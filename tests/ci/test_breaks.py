"""Tests that each break in `.ci/breaks` has an upgrade step, and that `.ci/semver` accepts only the listed ones."""

import json
import re
import subprocess
from pathlib import Path

from project import REPOSITORY

REPORT = """\
     Checked [   1.852s] 202 checks: 201 pass, 1 fail, 0 warn, 58 skip

--- failure inherent_method_missing: pub method removed or renamed ---

Description:
A publicly-visible method or associated fn is no longer available under its prior name.

Failed in:
  Rpc::priority, previously in file /old tree/src/call.rs:84
  Rpc::send, previously in file /old tree/src/call.rs:84

     Summary semver requires new major version: 1 major and 0 minor checks failed
"""
SEND = "core inherent_method_missing: Rpc::send"


def changelog_breaks() -> dict[str, str]:
    """Returns the text under each `####` heading, by the heading's anchor."""
    pages = "".join((REPOSITORY / page).read_text() for page in ("CHANGELOG.md", "examples/CHANGELOG.md"))
    sections = re.findall(r"^#### (.+)\n((?:(?!#+ ).*\n)*)", pages, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading).replace(" ", "-").lower(): text for heading, text in sections}


def test_each_break_in_the_changelog_has_a_step() -> None:
    assert [anchor for anchor, text in changelog_breaks().items() if "\n**Step:** " not in text] == []


def test_each_listed_break_is_in_the_changelog() -> None:
    for path in REPOSITORY.glob(".ci/breaks/*"):
        name = re.fullmatch(r"(.+)\.semver|\d\d-(.+)\.patch", path.name)
        assert name, f"no guard reads {path.name}: name it ANCHOR.semver or NN-ANCHOR.patch"
        assert (name[1] or name[2]) in changelog_breaks(), f"{path.name} matches no `####` heading in a changelog"


def check_findings(directory: Path, listed: list[str], report: str = REPORT) -> subprocess.CompletedProcess[str]:
    """Checks a report against a release in which only `priority` is deprecated."""
    span = {"filename": "/old tree/src/call.rs", "begin": [84, 1]}
    index = {
        "1": {"name": "priority", "span": span, "deprecation": {"note": "use `order_key`"}},
        "2": {"name": "send", "span": span, "deprecation": None},
    }
    (directory / "doc").mkdir()
    (directory / "doc/core.json").write_text(json.dumps({"index": index}))
    (directory / "break.semver").write_text("\n".join(listed))
    (directory / "core.log").write_text(report)

    command = [REPOSITORY / ".ci/semver_findings.py", directory, directory, directory / "core.log"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_listed_and_deprecated_findings_pass(tmp_path: Path) -> None:
    result = check_findings(tmp_path, [SEND])
    assert result.returncode == 0, result.stderr


def test_an_unlisted_finding_fails(tmp_path: Path) -> None:
    result = check_findings(tmp_path, [])
    assert result.returncode == 1
    assert result.stderr.splitlines()[1:] == [SEND]


def test_a_stale_entry_fails(tmp_path: Path) -> None:
    result = check_findings(tmp_path, [SEND, "core struct_missing: struct core::Node"])
    assert result.returncode == 1
    assert "break.semver lists a break that no longer occurs: core struct_missing" in result.stderr


def test_an_unknown_report_format_fails(tmp_path: Path) -> None:
    result = check_findings(tmp_path, [], REPORT.replace("Failed in:", "Found in:"))
    assert result.returncode == 1
    assert "cannot read" in result.stderr
