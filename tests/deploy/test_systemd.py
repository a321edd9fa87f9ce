"""The systemd unit, with its paths moved into a temporary directory."""

import re
import shlex
import subprocess
from pathlib import Path

from support import (
    DEPLOY,
    STORAGE,
    TIMEOUT,
    Spawn,
    guide_block,
    is_ok,
    loopback_ip,
    run,
    wait_for,
)


def unit_in(root: Path) -> str:
    unit = (DEPLOY / "storage.service").read_text()
    return re.sub(r"/etc/|/var/lib/", f"{root}/", unit).replace("/usr/local/bin/storage", str(STORAGE))


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / "storage.service"
    unit.write_text(unit_in(tmp_path))
    result = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)
    # Unknown keys and invalid values are only warnings. Warnings about the machine's other units do not count.
    assert result.returncode == 0 and unit.name not in result.stderr, result.stderr


def test_the_command_line_starts_a_cluster(spawn: Spawn, tmp_path: Path) -> None:
    ips = {node: loopback_ip() for node in (1, 2, 3)}
    config = re.sub(r"db(\d)", lambda name: ips[int(name[1])], guide_block("[serve]"))
    processes = []
    for node, ip in ips.items():
        root = tmp_path / str(node)
        root.mkdir()
        (root / "storage.toml").write_text(config.replace("id = 1", f"id = {node}").replace("0.0.0.0", ip))
        [command] = re.findall(r"^ExecStart=(.*)", unit_in(root), re.MULTILINE)
        processes.append(spawn(*shlex.split(command)))
    wait_for(lambda: all(is_ok(f"http://{ip}:8000/ready") for ip in ips.values()))

    # The nodes must survive the reload command's SIGHUP, although they have no TLS files to reload.
    [reload] = re.findall(r"^ExecReload=(.*)", unit_in(tmp_path), re.MULTILINE)
    for process in processes:
        run("env", f"MAINPID={process.pid}", *shlex.split(reload))

    client = [STORAGE, f"--config={tmp_path}/1/storage.toml", "--timeout=60s"]
    run(*client, "put", "color", "blue")
    assert run(*client, "get", "color") == "blue\n"
    [state_directory] = re.findall(r"^StateDirectory=(.*)", unit_in(tmp_path), re.MULTILINE)
    assert (tmp_path / "1" / state_directory / "storage.redb").exists()
    for process in processes:
        process.terminate()
        assert process.wait(TIMEOUT) == 0
