"""Paths, commands and polling for the deployment tests. `.ci/deploy` runs them."""

import os
import random
import re
import shlex
import subprocess
import time
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
DEPLOY = REPOSITORY / "examples/deploy"
STORAGE = Path(os.environ["STORAGE"]).resolve()
# A shell command that puts the programs on the path.
EXPORT_PATH = f"export PATH={shlex.quote(str(STORAGE.parent))}:$PATH"

# Seconds to wait for something that normally takes a few, even on a busy machine.
TIMEOUT = 120

# The type of the `spawn` fixture.
Spawn = Callable[..., subprocess.Popen[bytes]]


def run(*command: str | Path) -> str:
    """Runs a command that must succeed, and returns its standard output."""
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def wait_for(probe: Callable[[], object], expected: object = True, timeout: float = TIMEOUT) -> None:
    """Polls until `probe` returns `expected`."""
    deadline = time.monotonic() + timeout
    while (actual := probe()) != expected:
        assert time.monotonic() < deadline, f"expected {expected}, but still got {actual} after {timeout} s"
        time.sleep(0.25)


def get(url: str) -> str:
    """Fetches a page, ignoring any proxy in the environment."""
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT) as response:
        return response.read().decode()


def is_ok(url: str) -> bool:
    try:
        get(url)
    except OSError:
        return False
    return True


def loopback_ip() -> str:
    """Picks one of millions of loopback addresses, so that concurrent tests can use the same ports."""
    return "127." + ".".join(str(random.randint(1, 254)) for _ in range(3))


def readme_block(text: str) -> str:
    """Returns the only code block in the README that contains `text`."""
    page = (DEPLOY / "README.md").read_text()
    [block] = [block for block in re.findall(r"```\w+\n(.*?)```", page, re.DOTALL) if text in block]
    return block


def issue_as_in_readme(text: str, home: Path, edits: Mapping[str, str] | None = None) -> None:
    """Runs the `deploy/certificates` commands of the README's block that contains `text`, with `home` as `~`."""
    script = "\n".join(line for line in readme_block(text).splitlines() if "deploy/certificates" in line)
    for old, new in (edits or {}).items():
        script = script.replace(old, new)
    run("env", f"--chdir={REPOSITORY}", f"HOME={home}", "sh", "-ec", script)


def readme_line(text: str) -> str:
    """Returns the only line of code in the README that contains `text`. A line continues after `&&`."""
    [line] = [line for line in readme_block(text).replace("&&\n", "&&").splitlines() if text in line]
    return line
