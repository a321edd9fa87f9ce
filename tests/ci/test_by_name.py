"""Tests that a step fails if one of its test names matches nothing, using a fake cargo."""

import pytest
from project import Project

# Lists its tests as Rust's test harness does. It logs a run as `tests`, followed by the arguments.
TEST_BINARY = """#!/bin/sh
case " $* " in
*" --list --ignored "*) printf '%s\\n' 'slow::soak: test' 'slow::flood: test' '' '2 tests, 0 benchmarks' ;;
*" --list "*) printf '%s\\n' 'calls::fifo: test' 'slow::soak: test' 'slow::flood: test' '' '3 tests, 0 benchmarks' ;;
*) echo tests >>"$CONTROL/calls"; echo "$*" >"$CONTROL/arguments"; [ ! -e "$CONTROL/tests.fail" ] ;;
esac
"""

# Logs what determines the build: the flags in the environment, and the arguments before `--`.
CARGO = """#!/bin/sh
all="$*"
echo "$RUSTFLAGS ${all%% -- *}" >>"$CONTROL/builds"
[ ! -e "$CONTROL/build.fail" ] || exit 101
case $all in
*--no-run*) echo '{"manifest_path":"'"$PWD"'/tests/Cargo.toml","executable":"'"$PWD"'/.ci/suite-0a"}' ;;
*) exec .ci/suite-0a "$@" ;;
esac
"""

PLAIN = "step names {}\nreport"
RESUMABLE = "begin_resumable\nonly() {{\nstep names {}\n}}\nlane 0 only\nfinish_resumable"


@pytest.fixture(autouse=True)
def fake_cargo(project: Project) -> None:
    project.write_program("suite-0a", TEST_BINARY)
    project.write_program("cargo", CARGO)
    project.environment["PATH"] = f"{project.tree / '.ci'}:{project.environment['PATH']}"
    (project.tree / "tests").mkdir()


def builds(project: Project) -> list[str]:
    return (project.control / "builds").read_text().splitlines()


@pytest.mark.parametrize(
    "arguments",
    [
        "--test suite fifo",
        "--package p --features a,b --lib calls:: --target-dir elsewhere",
        "-- --ignored soak flood --nocapture",
        "-- --include-ignored --test-threads 1 fifo slow:: --skip=flood",
        "-- --ignored --exact slow::soak",
    ],
)
def test_command_runs_unchanged_if_every_name_matches(project: Project, arguments: str) -> None:
    project.define(PLAIN.format(f"cargo test {arguments}"))

    assert project.run().wait() == 0
    assert project.calls() == ["tests"]
    assert (project.control / "arguments").read_text() == f"test {arguments}\n"


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("cargo test --test suite renamed", "renamed"),
        ("cargo test fifo -- renamed", "renamed"),
        ("env SEEDS=1 cargo +nightly test -- fifo renamed", "renamed"),
        ("cargo test -- --ignored --skip soak --skip renamed", "--skip renamed"),
        ("cargo test -- --skip=renamed", "--skip renamed"),
        ("cargo test -- fifo f.fo", "f.fo"),
        ("cargo test -- --exact fifo", "fifo"),
        # These match a test, but not one that would run.
        ("cargo test -- fifo soak", "soak"),
        ("cargo test -- --ignored fifo soak", "fifo"),
        ("cargo test -- --include-ignored fifo soak --skip slow::", "soak"),
        (".ci/sweep 10 tests suite soak renamed", "renamed"),
        (".ci/sweep 10 tests suite --skip renamed", "--skip renamed"),
    ],
)
def test_one_unmatched_name_fails_the_step(project: Project, command: str, name: str) -> None:
    project.define(PLAIN.format(command))

    run = project.run()

    assert run.wait() == 1
    assert project.calls() == []
    [complaint] = [line for line in run.output.splitlines() if "matches no test" in line]
    assert complaint.startswith(f"'{name}' ")


def test_resumable_check_reports_every_unmatched_name(project: Project) -> None:
    project.define(RESUMABLE.format("cargo test -- renamed fifo --skip removed"))

    run = project.run()

    assert run.summary("names").startswith("FAILED")
    assert "'renamed' matches no test" in run.output
    assert "'--skip removed' matches no test" in run.output


def test_sweep_runs_ignored_tests_by_name(project: Project) -> None:
    project.define(PLAIN.format(".ci/sweep 10 tests suite fifo soak"))

    assert project.run().wait() == 0
    assert (project.control / "arguments").read_text() == "--include-ignored fifo soak\n"


@pytest.mark.parametrize("failure", ["build.fail", "tests.fail"])
def test_other_failures_are_not_blamed_on_a_name(project: Project, failure: str) -> None:
    project.define(PLAIN.format("cargo test fifo"))
    project.set(failure)

    run = project.run()

    assert run.wait() == 1
    assert "matches no test" not in run.output


def test_listing_shares_the_build_of_the_run(project: Project) -> None:
    project.define(PLAIN.format("env RUSTFLAGS=-O cargo test --release --test suite -- fifo"))

    assert project.run().wait() == 0
    assert set(builds(project)) == {"-O test --release --test suite"}


def test_command_without_names_is_not_listed(project: Project) -> None:
    project.define(PLAIN.format("cargo test --test suite -- --ignored"))

    assert project.run().wait() == 0
    assert len(builds(project)) == 1
