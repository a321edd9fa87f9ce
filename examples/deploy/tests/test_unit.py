"""The unit under a real systemd, which runs as the first process of a container. These tests need root."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from certificates import new_node_certificate
from image import LIMITS
from support import DEPLOY, STORAGE, issue_as_in_readme, readme_block, run, wait_for

CLIENT = "storage --config=/etc/storage.toml --timeout=60s"

# systemd sees only these units and the one under test, so it starts none of this machine's services.
TARGETS = ["default", "sysinit", "basic", "local-fs"]
UNIT_PATH = "/etc/systemd/system:/run/systemd/generator"


class Machine:
    """A container without a network, which runs a single-node store. It borrows this machine's `/usr`."""

    def __init__(self, podman: list[str], root: Path) -> None:
        self.podman = podman
        self.root = root
        self._create_root()

        options = [
            *["--detach", "--name=machine", "--network=none", "--log-driver=k8s-file", "--tty", *LIMITS],
            # systemd needs this capability for the unit's mount namespace.
            *["--systemd=always", "--cgroupns=private", "--cap-add=SYS_ADMIN"],
            *["--volume=/usr:/usr:ro", f"--volume={root}/programs:/usr/local/bin:ro"],
            *[f"--env=SYSTEMD_UNIT_PATH={UNIT_PATH}", "--env=SYSTEMD_GENERATOR_PATH=/generators"],
        ]
        run(*podman, "run", *options, "--rootfs", root, "/lib/systemd/systemd")
        wait_for(lambda: self.shell("systemctl is-system-running || true"), "running\n")

        # Credentials need a shared mount, which systemd sets up itself only outside of containers.
        self.shell("mount --make-shared /run")
        self.shell("cd /storage-pki/tls\n" + readme_block("-m 600 node1.key"))

    def shell(self, script: str) -> str:
        return run(*self.podman, "exec", "machine", "bash", "-ec", script.replace("sudo ", ""))

    def init(self, directory: str = "/var/lib/private/storage") -> None:
        """Declares that the node is new, before its first start."""
        self.shell(f"storage init --data={directory}")

    def install_unit(self) -> None:
        shutil.copy(DEPLOY / "storage.service", self.root / "etc/systemd/system")
        self.shell("systemctl daemon-reload")

    def restart(self) -> None:
        self.shell("systemctl restart storage")
        wait_for(lambda: self.shell(f"{CLIENT} health >&2 && echo ready || true"), "ready\n")

    def _create_root(self) -> None:
        for directory in ["etc/systemd/system", "var/lib", "var/tmp", "programs", "generators", "usr", "disk"]:
            (self.root / directory).mkdir(parents=True)
        for directory in ["bin", "sbin", "lib", "lib64"]:
            (self.root / directory).symlink_to(f"usr/{directory}")
        self.root.chmod(0o755)
        shutil.copy(STORAGE, self.root / "programs/storage")
        (self.root / "generators/fstab").symlink_to("/lib/systemd/system-generators/systemd-fstab-generator")

        config = re.sub(r"nodes = .*", 'nodes = ["1=127.0.0.1:8080"]', readme_block("[serve]"))
        (self.root / "etc/storage.toml").write_text(config)
        issue_as_in_readme("node node$id", self.root, {"db$id": "127.0.0.1"})
        (self.root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\n")
        (self.root / "etc/group").write_text("root:x:0:\n")

        # There is no journal, so the node logs to the container's console.
        (self.root / "etc/systemd/system.conf").write_text("[Manager]\nDefaultStandardOutput=tty\n")
        for target in TARGETS:
            (self.root / f"etc/systemd/system/{target}.target").write_text("[Unit]\nDefaultDependencies=no\n")


@pytest.fixture
def machine(podman: list[str], tmp_path: Path) -> Iterator[Machine]:
    try:
        yield Machine(podman, tmp_path / "root")
    finally:
        subprocess.run([*podman, "logs", "machine"], check=False)
        run(*podman, "rm", "--force", "--time=0", "machine")


def test_the_data_goes_to_a_mounted_disk(machine: Machine) -> None:
    (machine.root / "disk/lost+found").mkdir(mode=0o700)
    machine.init("/disk")
    machine.install_unit()
    add_disk(machine, "/disk", "none bind,")

    machine.restart()
    machine.shell(f"{CLIENT} put color blue")

    assert (machine.root / "disk/storage.redb").exists()


def test_the_node_does_not_start_without_its_disk(machine: Machine) -> None:
    machine.install_unit()
    add_disk(machine, "absent", "ext4 ")

    with pytest.raises(AssertionError, match="A dependency job for storage.service failed"):
        machine.shell("systemctl start storage")

    assert not list((machine.root / "var/lib/private/storage").iterdir())


def test_the_node_reads_a_key_that_only_root_can_read(machine: Machine) -> None:
    machine.init()
    machine.install_unit()
    machine.restart()

    assert machine.shell("stat --format=%U:%a /etc/storage.key") == "root:600\n"
    machine.shell(f"{CLIENT} put color blue")

    # The certificate alert uses this metric.
    assert certificate_expiry(machine) > 0


def test_the_node_reloads_a_key_that_its_group_can_read(machine: Machine) -> None:
    machine.init()
    machine.install_unit()
    machine.shell(readme_block("groupadd"))
    machine.restart()
    process = machine.shell("systemctl show --property=MainPID storage")
    expiry = certificate_expiry(machine)

    # The new certificate outlasts the script's.
    machine.shell("cp /storage-pki/ca.key /storage-pki/tls/ca.pem .\n" + new_node_certificate(days=400))
    machine.shell(readme_block("systemctl reload"))

    wait_for(lambda: certificate_expiry(machine) > expiry)
    assert machine.shell("systemctl show --property=MainPID storage") == process
    machine.shell(f"{CLIENT} put color blue")


def test_the_unit_restarts_a_node_that_dies_of_an_early_reload(machine: Machine) -> None:
    # This stand-in is killed by SIGHUP once, like a node that has not installed its handler yet.
    programs = machine.root / "programs"
    (programs / "storage").rename(programs / "node")
    script = 'if mkdir /var/lib/storage/killed; then kill -HUP $$; fi; exec /usr/local/bin/node "$@"'
    (programs / "storage").write_text(f'#!/bin/sh\n[ "$1" = serve ] || exec /usr/local/bin/node "$@"\n{script}\n')
    (programs / "storage").chmod(0o755)
    machine.init()
    machine.install_unit()

    machine.restart()

    assert machine.shell("systemctl show --property=NRestarts storage") == "NRestarts=1\n"


def test_a_node_without_tls_needs_the_variable(machine: Machine) -> None:
    machine.init()
    machine.shell("sed -i /^tls-/d /etc/storage.toml; rm /etc/storage.key")
    machine.install_unit()

    machine.shell("systemctl start storage")
    wait_for(lambda: machine.shell("systemctl show --property=ExecMainStatus storage"), "ExecMainStatus=2\n")

    machine.shell(readme_block("insecure.conf"))
    machine.restart()
    machine.shell(f"{CLIENT} put color blue")


def certificate_expiry(machine: Machine) -> int:
    page = machine.shell(r"exec 3<>/dev/tcp/127.0.0.1/8000; printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3; cat <&3")
    [metric] = set(re.findall(r"storage_certificate\w+", (DEPLOY / "alerts.yaml").read_text()))
    [value] = re.findall(rf"^{metric} (\d+)", page, re.MULTILINE)
    return int(value)


def add_disk(machine: Machine, device: str, type_and_options: str) -> None:
    """Follows the README, with a stand-in for the block device that the container lacks."""
    script = readme_block("/etc/fstab").replace("LABEL=storage", device).replace("ext4 ", type_and_options)
    machine.shell(script)
