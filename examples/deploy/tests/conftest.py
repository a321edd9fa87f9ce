"""Fixtures shared by the deployment tests."""

import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import Spawn


@pytest.fixture
def spawn() -> Iterator[Spawn]:
    """Starts processes that are killed when the test ends. pytest shows their output if it fails."""
    processes: list[subprocess.Popen[bytes]] = []

    def start(*command: str | Path) -> subprocess.Popen[bytes]:
        processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL))
        return processes[-1]

    yield start
    for process in reversed(processes):
        process.kill()
        process.wait()


@pytest.fixture(scope="module")
def podman() -> Iterator[list[str]]:
    """Returns a Podman command with private storage."""
    # pytest's temporary paths are too long for `--runroot`.
    with tempfile.TemporaryDirectory() as directory:
        paths = [f"--{name}={directory}/{name}" for name in ("root", "runroot", "tmpdir")]
        # These work without systemd or overlayfs, and with hybrid cgroups.
        drivers = ["--runtime=runc", "--storage-driver=vfs", "--cgroup-manager=cgroupfs", "--events-backend=file"]
        yield ["podman", *paths, *drivers]
