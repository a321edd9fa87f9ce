"""Tests `.ci/runner` with the fake steps in `project.py`."""

import os
import re
import signal

import pytest
from project import Project, Run, wait_for

EVERY_COMMAND = ["one", "other", "three", "two_a", "two_b", "two_tool"]
FROM_STEP_TWO = ["three", "two_a", "two_b", "two_tool"]
SKIPPED = 77


def seeds_in(run: Run) -> str:
    [seeds] = set(re.findall(r"\d+\.\.\d+", run.output))
    return str(seeds)


def test_summary_has_each_result_and_duration(project: Project) -> None:
    run = project.run()

    assert run.wait() == 0
    assert project.calls() == EVERY_COMMAND
    for step in ("one", "two", "three", "other"):
        assert re.fullmatch(r"passed \d+ s", run.summary(step))
    assert "every step passed" in run.output


def test_passed_steps_count_only_for_their_commit(project: Project) -> None:
    project.run()

    again = project.run()
    assert again.wait() == 0
    assert project.calls() == []
    assert re.fullmatch(r"passed \d+ s \(in an earlier run\)", again.summary("one"))

    project.commit()
    project.run()
    assert project.calls() == EVERY_COMMAND


def test_failed_step_runs_again_and_its_failure_stays_visible(project: Project) -> None:
    project.set("two_a.fail")
    failed = project.run()
    assert failed.wait() == 1
    assert failed.summary("two").startswith("FAILED")
    assert project.calls() == ["one", "other", "three", "two_a", "two_tool"]

    project.clear("two_a.fail")
    again = project.run()
    assert again.wait() == 0
    assert project.calls() == ["two_a", "two_b", "two_tool"]
    assert "an earlier attempt failed" in again.summary("two")


def test_skipped_step_never_counts_as_passed(project: Project) -> None:
    project.set("two_tool.fail")
    project.run()

    again = project.run()

    assert again.wait() == SKIPPED
    assert project.calls() == ["two_tool"]
    assert again.summary("two").startswith("skipped")
    assert "every step passed" not in again.output


def test_named_step_always_runs_and_is_not_the_whole_check(project: Project) -> None:
    project.run()

    named = project.run("one")

    assert named.wait() == 0
    assert project.calls() == ["one"]
    assert "not the whole check" in named.output


def test_failure_prints_its_command_with_the_seeds_of_the_commit(project: Project) -> None:
    project.set("two_b.fail")
    first = project.run()
    same_commit = project.run()
    project.commit()
    next_commit = project.run()

    assert f"repeat:  .ci/fake two_b {seeds_in(first)} two\\ words\n" in first.output
    assert seeds_in(same_commit) == seeds_in(first)
    assert seeds_in(next_commit) != seeds_in(first)


@pytest.mark.parametrize("path", ["untracked", ".gitignore"])
def test_results_with_uncommitted_changes_do_not_count_for_the_commit(project: Project, path: str) -> None:
    project.run("one")
    with (project.tree / path).open("a") as file:
        file.write("change\n")

    assert project.run().wait() == 2
    assert project.calls() == []
    assert project.run("three").wait() == 0

    project.git("stash", "--include-untracked")
    project.run()
    assert project.calls() == ["other", *FROM_STEP_TWO]


@pytest.mark.parametrize("change", ["edit", "commit"])
def test_change_during_a_step_discards_its_result(project: Project, change: str) -> None:
    project.git("tag", "checked")
    run = project.start_and_hold("two_b")

    (project.tree / "new").touch()
    if change == "commit":
        project.commit()
    project.clear("two_b.hold")
    assert run.wait() == 1
    assert "the working tree changed" in run.output

    (project.tree / "new").unlink()
    project.git("checkout", "checked")
    project.run()
    assert project.calls() == FROM_STEP_TWO


@pytest.mark.parametrize("interruption", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_interruption_stops_the_commands_and_the_cut_step_starts_over(project: Project, interruption: int) -> None:
    run = project.start_and_hold("two_b")

    os.killpg(run.process.pid, interruption)
    assert run.wait() == 130
    assert run.summary("two") == "unfinished"
    wait_for(lambda: not project.is_running("two_b"))

    project.clear("two_b.hold")
    resumed = project.run()
    assert project.calls() == FROM_STEP_TWO
    assert re.fullmatch(r"passed \d+ s", resumed.summary("two"))


def test_run_after_sigkill_waits_for_the_surviving_command(project: Project) -> None:
    killed = project.start_and_hold("two_a")
    killed.process.kill()
    killed.wait()
    project.forget_calls()

    resumed = project.start()
    wait_for(lambda: "waiting for another run" in resumed.output)
    assert project.calls() == []

    project.clear("two_a.hold")
    assert resumed.wait() == 0
    assert project.calls() == FROM_STEP_TWO


def test_killed_lane_fails_the_check(project: Project) -> None:
    run = project.start_and_hold("two_b")

    command = int((project.control / "two_b.pid").read_text())
    os.killpg(os.getpgid(command), signal.SIGKILL)

    assert run.wait() == 1
    assert run.summary("two") == "unfinished"


def test_check_survives_a_hangup_under_nohup(project: Project) -> None:
    (project.tree / "nohup.out").touch()
    run = project.start_and_hold("two_b", wrapper="nohup")

    os.killpg(run.process.pid, signal.SIGHUP)
    project.clear("two_b.hold")

    assert run.wait() == 0


def test_commands_do_not_inherit_ignored_signals(project: Project) -> None:
    project.define("""
        begin_resumable
        only() {
            step signals grep -E '^SigIgn:\\s0+$' /proc/self/status
        }
        lane 0 only
        finish_resumable
    """)

    assert project.start(wrapper="env --ignore-signal=HUP,INT").wait() == 0


def test_ordinary_script_ignores_changes_and_never_resumes(project: Project) -> None:
    project.define("""
        step one .ci/fake one
        require two false
        step two .ci/fake two
        report
    """)
    (project.tree / "untracked").touch()
    project.run()

    again = project.run()

    assert again.wait() == 0
    assert project.calls() == ["one"]
    assert again.output.endswith("one:passed\ntwo:skipped\n")
