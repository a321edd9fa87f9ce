#!/usr/bin/env python3
"""Compares the findings of cargo-semver-checks with the listed breaks. `.ci/semver` runs it.

Usage: semver_findings.py BREAKS BASELINE REPORT..

BREAKS is the directory with the `*.semver` lists. BASELINE is the directory in which the tool has built the last
release's documentation. Each REPORT is the tool's output for one package, and is named after that package.
"""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

FAILURE = re.compile(r"^--- failure (\w+):.*?^Failed in:\n(.*?)(?:\n\n|\Z)", re.MULTILINE | re.DOTALL)
# Lists omit the location, which differs between checkouts.
LOCATION = re.compile(r",? (?:previously )?(?:in file|in|at) (?P<file>/.+?\.rs):(?P<line>\d+)")

# An item's file, first line and name. Items that come from one macro call differ only in their names.
Item = tuple[str, int, str]


def main() -> None:
    breaks, baseline, *reports = map(Path, sys.argv[1:])
    deprecated = set(deprecated_items(baseline))
    found = {finding for report in reports for finding in findings(report, deprecated)}
    listed = {line: path for path in breaks.glob("*.semver") for line in path.read_text().splitlines() if line}

    problems = []
    if unlisted := sorted(found - listed.keys()):
        problems += [f"Undo these breaks, or list them in {breaks} as docs/maintaining.md describes:", *unlisted]
    for stale in sorted(listed.keys() - found):
        problems.append(f"{listed[stale]} lists a break that no longer occurs: {stale}")

    if problems:
        raise SystemExit("\n".join(problems))
    print(f"all {len(found)} findings are listed")


def deprecated_items(baseline: Path) -> Iterator[Item]:
    for path in baseline.glob("**/doc/*.json"):
        for item in json.loads(path.read_text())["index"].values():
            if item["deprecation"] and item["span"]:
                yield item["span"]["filename"], item["span"]["begin"][0], item["name"]


def findings(report: Path, deprecated: set[Item]) -> Iterator[str]:
    """Yields each finding as `PACKAGE LINT: ITEM`, except those about deprecated items."""
    text = report.read_text()
    failures = FAILURE.findall(text)
    summary = re.search(r"\d+ checks: \d+ pass, (?:(\d+) fail)?", text)
    if not summary or int(summary[1] or 0) != len(failures):
        raise SystemExit(f"cannot read {report}: has the output of cargo-semver-checks changed?")

    for lint, lines in failures:
        for line in lines.splitlines():
            item = LOCATION.sub("", line).strip()
            location = LOCATION.search(line)
            names = re.findall(r"\w+", item)
            if not (location and any((location["file"], int(location["line"]), name) in deprecated for name in names)):
                yield f"{report.stem} {lint}: {item}"


if __name__ == "__main__":
    main()
