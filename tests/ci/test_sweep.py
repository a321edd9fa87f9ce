"""Tests that a sweep fails if one of its test names matches nothing, using a fake cargo."""

import pytest
from project import Project

# Lists its matching tests as Rust's test harness does, and logs the arguments of a run.
TEST_BINARY = """#!/bin/sh
[ "$1" = --list ] || { echo "$*" >"$CONTROL/calls"; exit; }
printf '%s\\n' 'calls::fifo: test' 'slow::soak: test' | grep "$2"
"""

CARGO = """#!/bin/sh
echo '{"manifest_path":"'"$PWD"'/tests/Cargo.toml","executable":"'"$PWD"'/.ci/suite-0a"}'
"""


@pytest.mark.parametrize(
    ("names", "status", "arguments"),
    [
        ("fifo --skip soak", 0, ["--include-ignored", "--skip", "fifo", "soak"]),
        ("fifo renamed", 1, []),
        ("--skip renamed", 1, []),
    ],
)
def test_sweep_runs_only_if_every_name_matches(project: Project, names: str, status: int, arguments: list[str]) -> None:
    project.write_program("suite-0a", TEST_BINARY)
    project.write_program("cargo", CARGO)
    project.environment["PATH"] = f"{project.tree / '.ci'}:{project.environment['PATH']}"
    (project.tree / "tests").mkdir()
    project.define(f"step names .ci/sweep 10 tests suite {names}\nreport")

    run = project.run()

    assert run.wait() == status
    assert project.calls() == arguments
    assert ("'renamed' matches no test" in run.output) == (status == 1)
