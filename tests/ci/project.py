"""A Git repository with the real `.ci/runner` and fake steps."""

import os
import shutil
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
# Seconds to wait for something that normally takes milliseconds, even on a busy machine.
TIMEOUT = 60

# `fake NAME` logs its call. It then waits while the file NAME.hold exists, and fails if NAME.fail does.
FAKE = """#!/bin/sh
cd "$CONTROL"
echo $$ >"$1.pid"
echo "$1" >>calls
while [ -e "$1.hold" ]; do sleep 0.02; done
[ ! -e "$1.fail" ]
"""

RESUMABLE = """
begin_resumable
derive_seeds "$commit"
first() {
    step one .ci/fake one
    require two .ci/fake two_tool
    step two .ci/fake two_a
    step two .ci/fake two_b "$(new_seeds 10)" 'two words'
    step three .ci/fake three
}
second() {
    step other .ci/fake other
}
lane 0 first
lane 10 second
finish_resumable
"""


def wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the condition never became true"
        time.sleep(0.01)


@dataclass
class Run:
    """A script that was started."""

    process: subprocess.Popen[bytes]
    log: Path

    @property
    def output(self) -> str:
        return self.log.read_text()

    def wait(self) -> int:
        return self.process.wait(TIMEOUT)

    def summary(self, step: str) -> str:
        """Returns the rest of the step's line in the summary."""
        [line] = [line for line in self.output.splitlines() if line.startswith(f"{step} ")]
        return " ".join(line.split()[1:])


class Project:
    def __init__(self, directory: Path) -> None:
        self.tree = directory / "tree"
        self.control = directory / "control"
        self.runs: list[Run] = []
        # The user's Git settings and target directory must not leak in.
        self.environment = {"PATH": os.environ["PATH"], "TMPDIR": str(directory), "CONTROL": str(self.control)}

        self.control.mkdir()
        (self.control / "calls").touch()
        (self.tree / ".ci").mkdir(parents=True)
        for name in (".gitignore", ".ci/runner", ".ci/sweep"):
            shutil.copy(REPOSITORY / name, self.tree / name)
        self.write_program("fake", FAKE)

        self.git("init")
        self.define(RESUMABLE)

    def write_program(self, name: str, text: str) -> None:
        path = self.tree / ".ci" / name
        path.write_text(text)
        path.chmod(0o755)

    def git(self, *arguments: str) -> None:
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
        subprocess.run(command, cwd=self.tree, env=self.environment, check=True, capture_output=True)

    def commit(self) -> None:
        self.git("add", "--all")
        self.git("commit", "--allow-empty", "--message=Change")

    def define(self, steps: str) -> None:
        """Commits a script with these steps as `.ci/check`."""
        self.write_program("check", f'#!/usr/bin/env bash\nsource "$(dirname "$0")/runner"\n{steps}')
        self.commit()

    def start(self, *steps: str, wrapper: str = "env --default-signal") -> Run:
        """Starts the script in its own process group, as a terminal would."""
        log = self.control / f"run-{len(self.runs)}.log"
        with log.open("w") as output:
            process = subprocess.Popen(
                [*wrapper.split(), ".ci/check", *steps],
                cwd=self.tree,
                env=self.environment,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.runs.append(Run(process, log))
        return self.runs[-1]

    def run(self, *steps: str) -> Run:
        """Forgets the earlier calls, and runs the script to its end."""
        self.forget_calls()
        run = self.start(*steps)
        run.wait()
        return run

    def start_and_hold(self, command: str, wrapper: str = "env --default-signal") -> Run:
        """Starts the script, and returns once this command is running and the second lane has ended."""
        self.set(f"{command}.hold")
        run = self.start(wrapper=wrapper)
        wait_for(lambda: command in self.calls())
        wait_for(lambda: "other passed" in run.output)
        return run

    def set(self, flag: str) -> None:
        (self.control / flag).touch()

    def clear(self, flag: str) -> None:
        (self.control / flag).unlink()

    def calls(self) -> list[str]:
        return sorted((self.control / "calls").read_text().split())

    def forget_calls(self) -> None:
        (self.control / "calls").write_text("")

    def is_running(self, command: str) -> bool:
        pid = (self.control / f"{command}.pid").read_text().strip()
        try:
            # A zombie has no command line.
            return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
        except OSError:
            return False

    def stop(self) -> None:
        for hold in self.control.glob("*.hold"):
            hold.unlink()
        for run in self.runs:
            run.process.terminate()
            run.wait()
