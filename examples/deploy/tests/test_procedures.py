"""Backups, probes, certificate renewal and SIGHUP, on a single local node."""

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import grpc
import pytest
from certificates import NEW_CA, new_node_certificate
from manifest import Manifest
from support import (
    EXPORT_PATH,
    STORAGE,
    TIMEOUT,
    Spawn,
    get,
    is_ok,
    loopback_ip,
    readme_line,
    run,
    wait_for,
)
from writer import messages, services


class Node:
    """A single-node store, which is ready when the constructor returns."""

    def __init__(self, spawn: Spawn, directory: Path, ip: str, *options: str) -> None:
        self.url = f"http://{ip}:8000"
        self.data = directory / "data"
        self.client = [STORAGE, f"--nodes=1={ip}:8080", "--timeout=60s", *options]
        run(STORAGE, "init", f"--data={self.data}")
        self.process = spawn(*self.client, "serve", "--id=1", f"--data={self.data}", f"--http={ip}:8000")
        wait_for(lambda: is_ok(f"{self.url}/ready"))


@pytest.mark.parametrize("file", ["storage.backup", "survivor.backup"])
def test_the_readme_replaces_a_backup_only_with_a_good_one(file: str, spawn: Spawn, tmp_path: Path) -> None:
    node = Node(spawn, tmp_path, loopback_ip())
    run(*node.client, "backup", tmp_path / "empty")
    run(*node.client, "put", "color", "blue")
    run(*node.client, "backup", tmp_path / "good")
    (tmp_path / file).write_text("the last backup")

    def back_up(kubectl: str) -> int:
        script = f"{EXPORT_PATH}; kubectl() {{ {kubectl}; }}; {readme_line(f'> {file}')}"
        return subprocess.run(["sh", "-c", script], cwd=tmp_path, check=False).returncode

    for kubectl in ["false", "true", "head -c 40 good", "cat empty"]:
        assert back_up(kubectl) != 0, kubectl
        assert (tmp_path / file).read_text() == "the last backup", kubectl

    assert back_up("cat good") == 0
    assert (tmp_path / file).read_bytes() == (tmp_path / "good").read_bytes()


def test_the_readme_keeps_a_dated_copy_of_each_backup(spawn: Spawn, tmp_path: Path) -> None:
    node = Node(spawn, tmp_path, loopback_ip())
    run(*node.client, "put", "color", "blue")
    run(*node.client, "backup", tmp_path / "good")

    script = f"{EXPORT_PATH}; kubectl() {{ cat good; }}; {readme_line('> storage.backup')}"
    subprocess.run(["sh", "-c", script], cwd=tmp_path, check=True)

    [copy] = tmp_path.glob("storage.backup.*")
    assert copy.read_bytes() == (tmp_path / "good").read_bytes()


def test_no_probe_restarts_a_node_whose_files_were_deleted(spawn: Spawn, tmp_path: Path) -> None:
    node = Node(spawn, tmp_path, loopback_ip())

    shutil.rmtree(node.data)
    wait_for(lambda: is_ok(f"{node.url}/health"), False)

    for probe in ["startupProbe", "livenessProbe"]:
        assert is_ok(node.url + Manifest().container[probe]["httpGet"]["path"]), probe


def test_the_gateway_for_plain_grpc_uses_reloaded_certificates(spawn: Spawn, tmp_path: Path) -> None:
    ip = loopback_ip()
    ca, certificate, key = (tmp_path / name for name in ["ca.pem", "node1.pem", "node1.key"])

    old, new = tmp_path / "old", tmp_path / "new"
    for directory in [old, new]:
        run("sh", "-ec", f'mkdir "$0"; cd "$0"; {NEW_CA}', directory)

    def install(issuer: Path, trusted: list[Path], days: int) -> None:
        run("sh", "-ec", f'cd "$0"; {new_node_certificate(days, ip)}; mv node1.* ..', issuer)
        ca.write_text("".join((directory / "ca.pem").read_text() for directory in trusted))

    def expiry() -> list[str]:
        return re.findall(r"^storage_certificate.*", get(f"{node.url}/metrics"), re.MULTILINE)

    def renew(issuer: Path, trusted: list[Path], days: int) -> None:
        before = expiry()
        install(issuer, trusted, days)
        wait_for(lambda: expiry() != before)

    install(old, [old], days=30)
    node = Node(spawn, tmp_path, ip, f"--tls-ca={ca}", f"--tls-cert={certificate}", f"--tls-key={key}")

    # After a CA rotation, the first files no longer work.
    renew(old, [old, new], days=40)
    renew(new, [old, new], days=50)
    renew(new, [new], days=60)

    # The gateway connects to the node on its first call.
    credentials = grpc.ssl_channel_credentials(ca.read_bytes(), key.read_bytes(), certificate.read_bytes())
    with grpc.secure_channel(f"ipv4:{ip}:8080", credentials, [("grpc.enable_http_proxy", 0)]) as channel:
        services.KeyValueStub(channel).Put(messages.PutRequest(key=b"color", value=b"blue"), timeout=TIMEOUT)

    assert run(*node.client, "get", "color") == "blue\n"


@pytest.mark.parametrize("program", ["storage", "raft", "tso"])
@pytest.mark.parametrize("disposition", ["default", "ignore"])
def test_sighup_stops_a_node_only_if_its_terminal_closes_and_it_is_not_ignored(
    program: str, disposition: str, spawn: Spawn, tmp_path: Path
) -> None:
    ip = loopback_ip()
    serve = [f"--nodes=1={ip}:8080", "serve", "--id=1", f"--data={tmp_path}/data", f"--http={ip}:8000"]
    run(STORAGE.with_name(program), "init", f"--data={tmp_path}/data")
    emulator, terminal = os.openpty()

    # A session leader adopts the first terminal that it opens. The standard streams are not connected to it.
    in_terminal = ["setsid", "sh", "-c", 'exec "$@" 3<>"$0"', os.ttyname(terminal)]
    node = spawn(*in_terminal, "env", f"--{disposition}-signal=HUP", STORAGE.with_name(program), *serve)
    wait_for(lambda: is_ok(f"http://{ip}:8000/ready"))

    node.send_signal(signal.SIGHUP)
    assert_keeps_running(node)

    os.close(terminal)
    os.close(emulator)
    if disposition == "ignore":
        assert_keeps_running(node)
    else:
        assert node.wait(TIMEOUT) == 0


def assert_keeps_running(process: subprocess.Popen[bytes]) -> None:
    """Waits for longer than the two seconds for which a node remembers a SIGHUP."""
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(2.5)
