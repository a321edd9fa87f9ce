"""A cluster of local processes."""

import subprocess
from collections.abc import Collection
from pathlib import Path

from support import STORAGE, Spawn, is_ok, loopback_ip, run, wait_for


class Cluster:
    """Three nodes that are ready when the constructor returns, unless some of them are `absent`."""

    def __init__(self, spawn: Spawn, directory: Path, program: str = "storage", absent: Collection[int] = ()) -> None:
        self.program = STORAGE if program == "storage" else STORAGE.with_name(program)
        self.spawn = spawn
        self.directory = directory
        self.ips = {node: loopback_ip() for node in (1, 2, 3)}
        for node in self.ips:
            run(self.program, "init", f"--data={directory}/{node}")
        self.processes = {node: self._start(node, ip) for node, ip in self.ips.items() if node not in absent}
        if not absent:
            wait_for(lambda: all(is_ok(f"http://{ip}:8000/ready") for ip in self.ips.values()))

    def command(self, *arguments: str) -> str:
        return run(self.program, self._nodes(), "--timeout=60s", *arguments)

    def replace(self, old: int, new: int) -> None:
        """Replaces a node with an empty one at the same address."""
        self.processes[old].kill()
        self.processes.pop(old).wait()
        ip = self.ips.pop(old)
        self.processes[new] = self._start(new, ip)
        wait_for(lambda: is_ok(f"http://{ip}:8000/health"))
        self.command("replace", str(old), f"{new}={ip}:8080")
        self.ips[new] = ip

    def _nodes(self) -> str:
        return "--nodes=" + ",".join(f"{node}={ip}:8080" for node, ip in self.ips.items())

    def _start(self, node: int, ip: str) -> subprocess.Popen[bytes]:
        options = [f"--id={node}", f"--data={self.directory}/{node}", f"--listen={ip}:8080", f"--http={ip}:8000"]
        return self.spawn(self.program, self._nodes(), "serve", *options)
