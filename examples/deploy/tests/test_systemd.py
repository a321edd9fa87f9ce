"""The systemd unit, with its paths moved into a temporary directory."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest
from support import (
    DEPLOY,
    STORAGE,
    TIMEOUT,
    Spawn,
    is_ok,
    issue_as_in_readme,
    loopback_ip,
    readme_block,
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


def test_the_command_line_starts_a_cluster_with_tls(spawn: Spawn, tmp_path: Path) -> None:
    ips = {node: loopback_ip() for node in (1, 2, 3)}
    config = re.sub(r"db(\d)", lambda name: ips[int(name[1])], readme_block("[serve]"))
    processes = []
    issue_as_in_readme("node node$id", tmp_path, {"db$id": " ".join(ips.values())})
    for node, ip in ips.items():
        root = tmp_path / str(node)
        root.mkdir()
        own_config = config.replace("id = 1", f"id = {node}").replace("0.0.0.0", ip)
        (root / "storage.toml").write_text(re.sub(r"/etc/|/run/credentials/storage.service/", f"{root}/", own_config))

        install = readme_block("-m 600 node1.key").replace("sudo ", "").replace("node1", f"node{node}")
        run("env", f"--chdir={tmp_path}/storage-pki/tls", "sh", "-ec", install.replace("/etc/", f"{root}/"))

        [command] = re.findall(r"^ExecStart=(.*)", unit_in(root), re.MULTILINE)
        processes.append(spawn(*shlex.split(command)))
    wait_for(lambda: all(is_ok(f"http://{ip}:8000/live") for ip in ips.values()))

    for node in ips:
        init = readme_block("sudo storage init").replace("/var/lib/", f"{tmp_path}/{node}/")
        run(STORAGE, *init.split()[2:])
    wait_for(lambda: all(is_ok(f"http://{ip}:8000/ready") for ip in ips.values()))

    # The nodes must survive the reload command's SIGHUP.
    [reload] = re.findall(r"^ExecReload=(.*)", unit_in(tmp_path), re.MULTILINE)
    for process in processes:
        run("env", f"MAINPID={process.pid}", *shlex.split(reload))

    client = [STORAGE, f"--config={tmp_path}/1/storage.toml", "--timeout=60s"]
    run(*client, "put", "color", "blue")
    assert run(*client, "get", "color") == "blue\n"
    with pytest.raises(AssertionError, match="TLS"):
        run(STORAGE, f"--nodes=1={ips[1]}:8080", "get", "color")

    [state_directory] = re.findall(r"^StateDirectory=(.*)", unit_in(tmp_path), re.MULTILINE)
    assert (tmp_path / "1" / state_directory / "storage.redb").exists()
    for process in processes:
        process.terminate()
        assert process.wait(TIMEOUT) == 0
