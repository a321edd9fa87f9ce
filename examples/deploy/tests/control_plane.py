"""A Kubernetes control plane on a loopback address. There is no kubelet, so no container runs."""

import json
import secrets
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

from support import DEPLOY, Spawn, loopback_ip, run, wait_for

CONTROLLERS = [
    "statefulset-controller",
    "serviceaccount-controller",
    "persistentvolumeclaim-protection-controller",
    "taint-eviction-controller",
    "pod-garbage-collector-controller",
]


class ControlPlane:
    """etcd, kube-apiserver and the controllers that manage a StatefulSet's pods."""

    def __init__(self, spawn: Spawn, directory: Path) -> None:
        self.directory = directory
        self.config = directory / "kubeconfig"
        ip = loopback_ip()
        token = secrets.token_hex()
        self._write_config(ip, token)

        self._start_api_server(spawn, ip, token)
        is_ready = [*self._kubectl(), "get", "--raw=/readyz"]
        wait_for(lambda: subprocess.run(is_ready, check=False).returncode, 0)

        # It is in the same package as kube-apiserver.
        manager = Path(shutil.which("kube-apiserver")).resolve().with_name("kube-controller-manager")
        options = ["--leader-elect=false", "--secure-port=0", f"--controllers={','.join(CONTROLLERS)}"]
        spawn(manager, f"--kubeconfig={self.config}", f"--flex-volume-plugin-dir={directory}/plugins", *options)

    def kubectl(self, *arguments: str | Path) -> str:
        return run(*self._kubectl(), *arguments)

    def shell(self, script: str) -> None:
        """Runs a script of `kubectl` commands in the test's directory, which is also its home."""
        (self.directory / "examples/deploy").mkdir(parents=True, exist_ok=True)
        shutil.copy(DEPLOY / "certificates", self.directory / "examples/deploy")

        function = f'kubectl() {{ command {shlex.join(self._kubectl())} "$@"; }}'
        run("env", f"--chdir={self.directory}", f"HOME={self.directory}", "sh", "-ec", f"{function}\n{script}")

    def create(self, resource: dict[str, Any]) -> None:
        path = self.directory / "resource.json"
        path.write_text(json.dumps({"apiVersion": "v1"} | resource))
        self.kubectl("create", "--filename", path)

    def items(self, kind: str) -> dict[str, Any]:
        """Returns the resources of one kind, by name."""
        items = json.loads(self.kubectl("get", kind, "--output=json"))["items"]
        return {item["metadata"]["name"]: item for item in items}

    def uids(self, kind: str) -> dict[str, str]:
        return {name: item["metadata"]["uid"] for name, item in self.items(kind).items()}

    def _kubectl(self) -> list[str]:
        return ["kubectl", f"--kubeconfig={self.config}", f"--cache-dir={self.directory}/cache"]

    def _write_config(self, ip: str, token: str) -> None:
        cluster = {"server": f"https://{ip}:6443", "certificate-authority": f"{self.directory}/apiserver.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "default"}}],
            "current-context": "test",
        }
        self.config.write_text(json.dumps(config))

    def _start_api_server(self, spawn: Spawn, ip: str, token: str) -> None:
        key = self.directory / "accounts.key"
        run("openssl", "genrsa", "-out", key)
        (self.directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")

        spawn(
            "etcd",
            f"--data-dir={self.directory}/etcd",
            f"--listen-client-urls=http://{ip}:2379",
            f"--advertise-client-urls=http://{ip}:2379",
            f"--listen-peer-urls=http://{ip}:2380",
        )
        spawn(
            "kube-apiserver",
            f"--etcd-servers=http://{ip}:2379",
            f"--bind-address={ip}",
            f"--advertise-address={ip}",
            # The reconciler rejects a loopback address.
            "--endpoint-reconciler-type=none",
            f"--cert-dir={self.directory}",
            f"--token-auth-file={self.directory}/tokens.csv",
            f"--service-account-issuer=https://{ip}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )
