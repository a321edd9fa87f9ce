"""The image, run as the manifest specifies, and the README's procedures for it. These tests need root."""

import errno
import json
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import image
import pytest
from manifest import Manifest
from network import Network
from pods import Pods
from support import TIMEOUT, Spawn, issue_as_in_readme, readme_line, run, wait_for
from writer import Tls, Writer, connect, messages, services

Namespaces = Callable[[str], Pods]


@pytest.fixture(scope="session")
def network() -> Network:
    return Network()


@pytest.fixture(scope="module")
def podman_with_image(podman: list[str], tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    image.build(podman, tmp_path_factory.mktemp("image"))
    return podman


@pytest.fixture
def namespaces(podman_with_image: list[str], network: Network, spawn: Spawn, tmp_path: Path) -> Iterator[Namespaces]:
    podman = podman_with_image
    network.records.clear()
    network.lookups.clear()

    yield lambda namespace: Pods(podman, network, spawn, tmp_path, namespace)

    for container in run(*podman, "ps", "--all", "--quiet").split():
        subprocess.run([*podman, "logs", "--names", container], check=False)
    run(*podman, "rm", "--all", "--force", "--time=0")
    run(*podman, "volume", "rm", "--all")


@pytest.fixture
def pods(namespaces: Namespaces, tmp_path: Path) -> Pods:
    issue_as_in_readme("storage-$pod.storage.default.svc", tmp_path)
    issue_as_in_readme("client shop", tmp_path)
    return namespaces("default")


def test_the_resources_refer_to_each_other() -> None:
    manifest = Manifest()
    service = manifest.resources["Service"]

    assert service["metadata"]["name"] == manifest.stateful_set["serviceName"]
    assert service["spec"]["clusterIP"] == "None"
    assert service["spec"]["selector"] == manifest.stateful_set["template"]["metadata"]["labels"]
    assert manifest.resources["PodDisruptionBudget"]["spec"]["selector"] == manifest.stateful_set["selector"]


def test_a_lone_pod_is_unprivileged_and_live_but_not_ready(pods: Pods) -> None:
    pods.start("storage-0")
    wait_for(lambda: pods.passes("storage-0", "startupProbe"))

    pid = run(*pods.podman, "inspect", "--format={{.State.Pid}}", pods.container("storage-0")).strip()
    assert Path("/proc", pid).stat().st_uid != 0
    assert pods.passes("storage-0", "livenessProbe")
    assert not pods.passes("storage-0", "readinessProbe")

    # That is why Kubernetes must not wait for readiness.
    assert pods.manifest.stateful_set["podManagementPolicy"] == "Parallel"
    assert pods.manifest.resources["Service"]["spec"]["publishNotReadyAddresses"]


def test_a_pod_answers_on_localhost_for_port_forwarding(pods: Pods) -> None:
    pods.start("storage-0")
    wait_for(lambda: pods.passes("storage-0", "startupProbe"))

    in_pod = ["nsenter", f"--net={pods.network_namespaces['storage-0']}"]
    for host in ["127.0.0.1", "::1"]:
        for port in pods.manifest.container["ports"]:
            address = (host, port["containerPort"])
            run(*in_pod, sys.executable, "-c", f"import socket; socket.create_connection({address})")


def test_a_cluster_starts_on_a_kernel_without_ipv6(pods: Pods, tmp_path: Path) -> None:
    is_ipv6 = {"index": 0, "op": "SCMP_CMP_EQ", "value": socket.AF_INET6}
    rule = {"names": ["socket"], "args": [is_ipv6], "action": "SCMP_ACT_ERRNO", "errnoRet": errno.EAFNOSUPPORT}
    profile = tmp_path / "no-ipv6.json"
    profile.write_text(json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]}))

    pods.start_all([f"--security-opt=seccomp={profile}"])

    assert "listening on 0.0.0.0:8080" in pods.logs("storage-0")


def test_absent_pods_are_not_looked_up_in_a_public_domain(pods: Pods) -> None:
    pods.start("storage-0")

    assert_no_public_lookup(pods, "storage-1")


def test_only_clients_with_a_certificate_are_served(pods: Pods) -> None:
    pods.start_all()
    pods.execute_as_in_readme("put color blue")

    def read(tls: Tls | None) -> bytes:
        with connect(pods.ips["storage-0"], tls) as channel:
            return services.KeyValueStub(channel).Get(messages.GetRequest(key=b"color"), timeout=TIMEOUT).value

    client = pods.client_tls()
    assert read(client) == b"blue"

    anonymous = Tls(grpc.ssl_channel_credentials((pods.pki / "tls/ca.pem").read_bytes()), client.server_name)
    for stranger in [None, anonymous]:
        with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
            read(stranger)


def test_a_cluster_without_tls_switches_only_while_all_pods_are_stopped(pods: Pods) -> None:
    pods.manifest.remove_tls_as_in_readme()
    pods.start_all()
    with Writer(pods.ips["storage-0"]) as writer:
        writer.wait_for_writes()

        # A rolling update stops at its first pod, and the other two keep serving.
        pods.manifest = Manifest()
        assert pods.kill("storage-2", "TERM") == 0
        pods.start("storage-2")
        wait_for(lambda: pods.passes("storage-2", "startupProbe"))
        writer.wait_for_writes()
        assert not pods.passes("storage-2", "readinessProbe")

    for pod in pods.manifest.names():
        assert pods.kill(pod, "TERM") == 0
    pods.start_all()
    assert_no_write_is_lost(pods, writer)


def test_a_killed_pod_keeps_its_writes(pods: Pods) -> None:
    pods.start_all()
    with pods.writer() as writer:
        writer.wait_for_writes()
        pods.kill("storage-1", "KILL")
        writer.wait_for_writes()
        pods.start("storage-1")
        pods.wait_until_ready()

        # From here on, every write needs the restarted pod.
        assert pods.kill("storage-2", "TERM") == 0
        writer.wait_for_writes()
        pods.kill("storage-1", "KILL")
        pods.kill("storage-0", "KILL")

    # Without storage-0, the last writes exist only on the volume of storage-1.
    pods.start("storage-1")
    pods.start("storage-2")
    wait_for(lambda: all(pods.passes(pod, "readinessProbe") for pod in ["storage-1", "storage-2"]))
    assert_no_write_is_lost(pods, writer)


def test_the_readme_replaces_a_pod_whose_volume_is_lost(pods: Pods) -> None:
    pods.start_all()
    with pods.writer() as writer:
        writer.wait_for_writes()
        assert_lost_volume_is_detected(pods, "storage-1", node=2)

        pods.manifest.set_id_as_in_readme(4)
        issue_as_in_readme("node storage-1 4", pods.directory)
        pods.delete_volume("storage-1")
        pods.start("storage-1")
        wait_for(lambda: pods.passes("storage-1", "startupProbe"))
        pods.execute_as_in_readme("storage replace")
        pods.wait_until_ready()
        writer.wait_for_writes()

    # The cluster survives a restart both before and after the node list is updated.
    pods.restart_each()
    pods.manifest.edit_nodes("2=", "4=")
    pods.restart_each()
    pods.kill("storage-0", "KILL")
    assert_no_write_is_lost(pods, writer)

    pods.start("storage-0")
    pods.wait_until_ready()
    assert_lost_volume_is_detected(pods, "storage-1", node=4)


def test_the_readme_adds_and_removes_a_pod(pods: Pods) -> None:
    pods.start_all()
    with pods.writer() as writer:
        writer.wait_for_writes()
        pods.manifest.stateful_set["replicas"] = 4
        pods.manifest.set_id_as_in_readme(5)
        issue_as_in_readme("node storage-3 5", pods.directory)
        pods.start("storage-3")
        wait_for(lambda: pods.passes("storage-3", "startupProbe"))
        assert not pods.passes("storage-3", "readinessProbe")

        pods.execute_as_in_readme("storage join 5")
        pods.wait_until_ready()
        writer.wait_for_writes()

    pods.manifest.edit_nodes("3=", "5=storage-3.storage.$(NAMESPACE).svc:8080 3=")
    pods.restart_each()
    assert members(pods).keys() == {1, 2, 3, 5}

    # A majority now needs the new pod.
    pods.kill("storage-0", "KILL")
    assert_no_write_is_lost(pods, writer)

    pods.start("storage-0")
    pods.wait_until_ready()
    pods.execute("storage-0", "storage", "leave", "5")
    pods.kill("storage-3", "TERM")
    pods.manifest = Manifest()
    pods.restart_each()
    assert members(pods).keys() == {1, 2, 3}
    assert_no_write_is_lost(pods, writer)


def test_the_readme_backs_up_the_last_survivor_and_restores_it(pods: Pods, namespaces: Namespaces) -> None:
    pods.start_all()
    with pods.writer() as writer:
        writer.wait_for_writes()
    pods.execute_as_in_readme("> storage.backup")

    for pod in ["storage-1", "storage-2"]:
        pods.kill(pod, "KILL")
        pods.delete_volume(pod)
    pods.start_copy("storage-0", "storage-rescue", readme_line("kubectl debug").partition(" -- ")[2].split())
    assert pods.kill("storage-0", "TERM") == 0
    pods.execute_as_in_readme("> survivor.backup")

    restored = namespaces("restored")
    issue_as_in_readme("restored-pki ca", pods.directory)
    restored.start_all()
    restored.execute_as_in_readme("storage restore")
    assert_no_write_is_lost(restored, writer)
    assert (pods.directory / "storage.backup").read_bytes() == (pods.directory / "survivor.backup").read_bytes()


def test_the_readme_changes_the_names_of_the_nodes(namespaces: Namespaces) -> None:
    pods = namespaces("production")
    both_names = {"default.svc": "production.svc storage-$pod.storage"}
    issue_as_in_readme("storage-$pod.storage.default.svc", pods.directory, both_names)
    issue_as_in_readme("client shop", pods.directory)
    pods.manifest.edit_nodes(".$(NAMESPACE).svc", "")
    pods.start_all()
    with pods.writer() as writer:
        writer.wait_for_writes()

    pods.manifest = Manifest()
    pods.restart_each()
    assert members(pods)[1] == "storage-0.storage:8080"
    assert_no_write_is_lost(pods, writer)

    with pods.writer(prefix="renaming") as later_writer:
        command = readme_line("$STORAGE_NODES").split("'")[1]
        pods.execute("storage-0", "sh", "-ec", command)
        later_writer.wait_for_writes()
    assert members(pods) == {node: f"storage-{node - 1}.storage.production.svc:8080" for node in (1, 2, 3)}

    pods.kill("storage-2", "KILL")
    assert_no_public_lookup(pods, "storage-2")
    assert_no_write_is_lost(pods, writer)
    assert_no_write_is_lost(pods, later_writer)

    pods.start("storage-2")
    pods.wait_until_ready()
    assert_lost_volume_is_detected(pods, "storage-1", node=2)


def members(pods: Pods) -> dict[int, str]:
    """Returns the address of each member."""
    status = json.loads(pods.execute("storage-0", "storage", "--json", "status"))
    return {member["node"]: member["address"] for member in status["nodes"]}


def assert_lost_volume_is_detected(pods: Pods, pod: str, node: int) -> None:
    pods.kill(pod, "KILL")
    pods.delete_volume(pod)
    pods.start(pod)

    wait_for(lambda: f"node {node} has lost its disk" in pods.logs(pod))
    assert pods.reap(pod) == 1


def assert_no_public_lookup(pods: Pods, absent_pod: str) -> None:
    lookups = pods.network.lookups
    lookups.clear()

    # The resolver tries the bare name last, after all search domains have failed.
    def bare_names() -> set[str]:
        return {name for name in lookups.copy() if name.startswith(absent_pod) and not name.endswith(".local")}

    wait_for(lambda: bool(bare_names()))
    assert bare_names() == {f"{absent_pod}.storage.{pods.namespace}.svc"}


def assert_no_write_is_lost(pods: Pods, writer: Writer) -> None:
    entries = map(json.loads, pods.execute("storage-1", "storage", "--json", "scan").splitlines())
    assert set(writer.acknowledged) <= {entry["key"] for entry in entries if entry["value"] == entry["key"]}
