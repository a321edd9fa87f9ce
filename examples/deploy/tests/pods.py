"""Runs the StatefulSet's pods with Podman, in place of a kubelet."""

import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import grpc
from image import IMAGE, LIMITS
from manifest import Manifest
from network import DOMAIN, Network, resolv_conf
from support import EXPORT_PATH, Spawn, is_ok, readme_line, run, wait_for
from writer import Tls, Writer

PROBES = ("startupProbe", "livenessProbe", "readinessProbe")


class Pods:
    """The pods in one Kubernetes namespace. Changes to `manifest` apply to pods that start afterwards."""

    def __init__(self, podman: list[str], network: Network, spawn: Spawn, directory: Path, namespace: str) -> None:
        self.podman = podman
        self.network = network
        self.spawn = spawn
        self.directory = directory
        self.namespace = namespace
        self.manifest = Manifest()
        # The README keeps the files of the restored cluster apart.
        self.pki = directory / ("restored-pki" if namespace == "restored" else "storage-pki")
        self.ips: dict[str, str] = {}
        self.network_namespaces: dict[str, Path] = {}
        self.is_initialized = False

    def start(self, pod: str, options: Sequence[str] = ()) -> None:
        """Starts a pod on its volume. As in Kubernetes, it gets a new IP address each time."""
        self.ips[pod], self.network_namespaces[pod] = self.network.add_host(self.spawn)
        self.network.records[self._dns_name(pod)] = self.ips[pod]

        environment = self._environment(pod)
        arguments = [expand(argument, environment) for argument in self.manifest.container["args"]]
        network = f"--network=ns:{self.network_namespaces[pod]}"
        run(*self.podman, "run", *self._options(pod, pod), network, *options, IMAGE, *arguments)

    def start_copy(self, pod: str, copy: str, command: list[str]) -> None:
        """Starts a copy of a pod with another command, as `kubectl debug --copy-to` does."""
        program, *arguments = command
        options = [*self._options(copy, pod), "--network=none", f"--entrypoint={program}"]
        run(*self.podman, "run", *options, IMAGE, *arguments)

    def start_all(self, options: Sequence[str] = ()) -> None:
        """Starts all pods. The first time, also initializes them with the README's command."""
        for pod in self.manifest.names():
            self.start(pod, options)
        if not self.is_initialized:
            command = readme_line("kubectl exec storage-$pod").partition(" -- ")[2].removesuffix("; done")
            for pod in self.manifest.names():
                self.execute(pod, *command.split())
            self.is_initialized = True
        self.wait_until_ready()

    def restart_each(self) -> None:
        """Does a rolling update."""
        for pod in reversed(self.manifest.names()):
            assert self.kill(pod, "TERM") == 0
            self.start(pod)
            self.wait_until_ready()

    def kill(self, pod: str, signal: str) -> int:
        """Signals a pod, deletes it once it has exited, and returns its exit code. The volume remains."""
        run(*self.podman, "kill", f"--signal={signal}", self.container(pod))
        return self.reap(pod)

    def reap(self, pod: str) -> int:
        code = int(run(*self.podman, "wait", self.container(pod)))
        run(*self.podman, "rm", self.container(pod))
        del self.network.records[self._dns_name(pod)]
        return code

    def delete_volume(self, pod: str) -> None:
        run(*self.podman, "volume", "rm", self._volume(pod))

    def logs(self, pod: str) -> str:
        command = [*self.podman, "logs", self.container(pod)]
        return subprocess.check_output(command, stderr=subprocess.STDOUT, text=True)

    def passes(self, pod: str, probe: str) -> bool:
        container = self.manifest.container
        request = container[probe]["httpGet"]
        [port] = [port["containerPort"] for port in container["ports"] if port["name"] == request["port"]]
        return is_ok(f"http://{self.ips[pod]}:{port}{request['path']}")

    def wait_until_ready(self) -> None:
        probes = [(pod, probe) for pod in self.manifest.names() for probe in PROBES]
        wait_for(lambda: [probe for probe in probes if not self.passes(*probe)], [])

    def execute(self, pod: str, *command: str) -> str:
        return run(*self._exec(pod), *command)

    def execute_as_in_readme(self, text: str) -> None:
        """Runs the README's `kubectl exec` command that contains `text`, with its redirections and the commands after it."""
        kubectl, _, command = readme_line(text).partition(" -- ")
        *words, pod = kubectl.split()
        assert words[:2] == ["kubectl", "exec"]
        assert self.namespace == (words[words.index("--namespace") + 1] if "--namespace" in words else "default")

        podman = self._exec(pod, ["--interactive"] if "--stdin" in words else [])
        run("sh", "-c", f"{EXPORT_PATH}; cd {shlex.quote(str(self.directory))} && {shlex.join(podman)} {command}")

    def client_tls(self) -> Tls:
        """Returns the settings with which the README's client connects to storage-0."""
        files = [self.pki / name for name in ["tls/ca.pem", "clients/shop.key", "clients/shop.pem"]]
        credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
        return Tls(credentials, f"storage-0.storage.{self.namespace}.svc")

    def writer(self, prefix: str = "key") -> Writer:
        return Writer(self.ips["storage-0"], prefix, self.client_tls())

    def container(self, pod: str) -> str:
        return f"{pod}.{self.namespace}"

    def _exec(self, pod: str, options: Sequence[str] = ()) -> list[str]:
        return [*self.podman, "exec", "--env=STORAGE_TIMEOUT=60s", *options, self.container(pod)]

    def _dns_name(self, pod: str) -> str:
        return f"{pod}.{self.manifest.stateful_set['serviceName']}.{self.namespace}.svc.{DOMAIN}"

    def _volume(self, pod: str) -> str:
        [claim] = self.manifest.stateful_set["volumeClaimTemplates"]
        return f"{claim['metadata']['name']}-{pod}.{self.namespace}"

    def _options(self, pod: str, volume_owner: str) -> list[str]:
        """Returns the options that give a container the manifest's restrictions, variables and mounts."""
        security = self.manifest.container["securityContext"]
        assert not security["allowPrivilegeEscalation"]
        return [
            *["--detach", f"--name={self.container(pod)}", "--pull=never", "--log-driver=k8s-file", *LIMITS],
            *["--no-hosts", "--http-proxy=false", "--security-opt=no-new-privileges"],
            *[f"--read-only={security['readOnlyRootFilesystem']}", "--read-only-tmpfs=false"],
            *[f"--cap-drop={capability}" for capability in security["capabilities"]["drop"]],
            *[f"--env={name}={value}" for name, value in self._environment(pod).items()],
            *[f"--volume={mount}" for mount in self._mounts(volume_owner)],
        ]

    def _mounts(self, volume_owner: str) -> list[str]:
        root = Path(tempfile.mkdtemp(dir=self.directory))
        (root / "resolv.conf").write_text(resolv_conf(self.namespace))
        mounts = [f"{root}/resolv.conf:/etc/resolv.conf:ro"]

        volumes = {volume["name"]: volume for volume in self.manifest.pod["volumes"]}
        for mount in self.manifest.container["volumeMounts"]:
            volume = volumes.get(mount["name"])
            source = self._create_volume(volume, root) if volume else self._volume(volume_owner)
            mounts.append(f"{source}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}")
        return mounts

    def _create_volume(self, volume: dict[str, Any], root: Path) -> Path:
        directory = root / str(volume["name"])
        directory.mkdir()
        if "emptyDir" in volume:
            directory.chmod(0o777)
        elif "secret" in volume:
            for source in (self.pki / "tls").iterdir():
                file = Path(shutil.copy(source, directory))
                shutil.chown(file, group=self.manifest.pod["securityContext"]["fsGroup"])
                file.chmod(volume["secret"]["defaultMode"])
        else:
            assert volume["configMap"] == {"name": self.manifest.resources["ConfigMap"]["metadata"]["name"]}
            for name, text in self.manifest.files.items():
                (directory / name).write_text(text)
        return directory

    def _environment(self, pod: str) -> dict[str, str]:
        fields = {"metadata.name": pod, "metadata.namespace": self.namespace, "status.podIP": self.ips.get(pod, "")}
        environment: dict[str, str] = {}
        for variable in self.manifest.container["env"]:
            if "value" in variable:
                environment[variable["name"]] = expand(variable["value"], environment)
            else:
                environment[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        return environment


def expand(text: str, environment: dict[str, str]) -> str:
    """Substitutes `$(NAME)` references."""
    return re.sub(r"\$\((\w+)\)", lambda reference: environment[reference[1]], text)
