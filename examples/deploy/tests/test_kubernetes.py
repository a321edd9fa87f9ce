"""The manifest and the README's `kubectl` commands, against a real control plane."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from control_plane import ControlPlane
from manifest import Manifest
from support import DEPLOY, Spawn, readme_block, wait_for

MANIFEST = DEPLOY / "kubernetes.yaml"
PODS = {"storage-0", "storage-1", "storage-2"}


@pytest.fixture
def cluster(spawn: Spawn, tmp_path: Path) -> ControlPlane:
    cluster = ControlPlane(spawn, tmp_path)
    wait_for(lambda: "default" in cluster.items("serviceaccounts"))
    cluster.kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
    return cluster


def test_the_manifests_pass_strict_validation(cluster: ControlPlane, tmp_path: Path) -> None:
    cluster.kubectl("create", "namespace", "test")
    cluster.kubectl("label", "namespace", "test", "pod-security.kubernetes.io/warn=restricted")
    apply = ["apply", "--namespace=test", "--validate=strict", "--warnings-as-errors", "--filename"]
    assert cluster.kubectl(*apply, MANIFEST).count(" created") == 4

    # The server really checks field names and pod security.
    broken = tmp_path / "broken.yaml"
    for right, wrong, error in [
        ("readinessProbe", "readynessProbe", "unknown field"),
        ("runAsNonRoot: true", "runAsNonRoot: false", "violate PodSecurity"),
    ]:
        broken.write_text(MANIFEST.read_text().replace(right, wrong))
        with pytest.raises(AssertionError, match=error):
            cluster.kubectl(*apply, broken)


def test_the_readme_replaces_the_pod_and_the_volume_of_a_dead_machine(cluster: ControlPlane, tmp_path: Path) -> None:
    deploy(cluster)
    schedule(cluster, "storage-1", "worker-2")
    dead = {"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}
    cluster.kubectl("patch", "node", "worker-2", "--subresource=status", "--patch", json.dumps(dead))
    old_pod = cluster.uids("pods")["storage-1"]
    claims = cluster.uids("persistentvolumeclaims")

    # The pod is stuck until the machine is marked as out of service. Its successor keeps the volume.
    with pytest.raises(AssertionError, match="timed out"):
        cluster.kubectl("delete", "pod", "storage-1", "--timeout=5s")
    cluster.shell(readme_block("out-of-service"))
    wait_for(lambda: cluster.uids("pods").get("storage-1") not in (None, old_pod))
    assert cluster.uids("persistentvolumeclaims") == claims

    manifest = Manifest()
    manifest.set_id_as_in_readme(4)
    manifest.write(tmp_path / "examples/deploy/kubernetes.yaml")
    certificates = secret(cluster)
    others = {name: uid for name, uid in cluster.uids("pods").items() if name != "storage-1"}
    cluster.shell(readme_block("delete persistentvolumeclaim"))

    renewed = {name for name, content in secret(cluster).items() if content != certificates[name]}
    assert renewed == {"storage-1.pem", "storage-1.key"}

    old_claim = claims.pop("data-storage-1")
    wait_for(lambda: cluster.uids("persistentvolumeclaims").get("data-storage-1") not in (None, old_claim))
    wait_for(lambda: cluster.items("pods").keys(), PODS)
    assert claims.items() <= cluster.uids("persistentvolumeclaims").items()
    assert others.items() <= cluster.uids("pods").items()


def test_the_readme_keeps_the_last_survivors_volume_in_a_copy_of_its_pod(cluster: ControlPlane) -> None:
    deploy(cluster)
    schedule(cluster, "storage-0", "worker-1")
    survivor = cluster.items("pods")["storage-0"]["spec"]
    claims = cluster.uids("persistentvolumeclaims")

    with ThreadPoolExecutor() as executor:
        commands = executor.submit(cluster.shell, readme_block("kubectl debug"))
        # A kubelet confirms the deletion once the node has stopped.
        wait_for(lambda: commands.done() or "deletionTimestamp" in cluster.items("pods")["storage-0"]["metadata"])
        cluster.kubectl("delete", "pod", "storage-0", "--force")
        commands.result()

    wait_for(lambda: cluster.items("pods").keys(), {"storage-rescue"})
    assert cluster.uids("persistentvolumeclaims") == claims

    copy = cluster.items("pods")["storage-rescue"]
    assert "labels" not in copy["metadata"]
    for field in ["nodeName", "volumes", "securityContext"]:
        assert copy["spec"][field] == survivor[field]

    [original] = survivor["containers"]
    [container] = copy["spec"]["containers"]
    assert container["command"] == ["sleep", "infinity"]
    assert container.keys().isdisjoint(["args", "startupProbe", "livenessProbe"])
    for field in ["image", "env", "volumeMounts"]:
        assert container[field] == original[field]


def test_the_secret_has_the_files_of_each_pod_but_not_the_key_of_the_ca(cluster: ControlPlane) -> None:
    deploy(cluster)
    cluster.shell(readme_block("client shop"))
    manifest = Manifest()
    manifest.stateful_set["replicas"] = 4
    manifest.write(cluster.directory / "examples/deploy/kubernetes.yaml")

    cluster.shell(readme_block("node storage-3 5"))

    files = {f"{pod}.{extension}" for pod in manifest.names() for extension in ["pem", "key"]}
    assert secret(cluster).keys() == {"ca.pem", *files}


def test_the_readme_stops_all_pods_to_switch_to_tls(cluster: ControlPlane) -> None:
    manifest = Manifest()
    manifest.remove_tls_as_in_readme()
    manifest.write(cluster.directory / "plaintext.yaml")
    cluster.kubectl("apply", "--filename", cluster.directory / "plaintext.yaml")
    wait_for(lambda: cluster.items("pods").keys(), PODS)
    claims = cluster.uids("persistentvolumeclaims")

    Manifest().write(cluster.directory / "examples/deploy/kubernetes.yaml")
    cluster.shell(readme_block("--selector app=storage"))

    wait_for(lambda: cluster.items("pods").keys(), PODS)
    for pod in cluster.items("pods").values():
        [container] = pod["spec"]["containers"]
        variables = {variable["name"] for variable in container["env"]}
        assert "STORAGE_TLS_CA" in variables
        assert "STORAGE_INSECURE" not in variables
    assert cluster.uids("persistentvolumeclaims") == claims


def secret(cluster: ControlPlane) -> dict[str, str]:
    """Returns the files in the Secret that the manifest mounts."""
    [name] = [volume["secret"]["secretName"] for volume in Manifest().pod["volumes"] if "secret" in volume]
    return cluster.items("secrets")[name]["data"]


def deploy(cluster: ControlPlane) -> None:
    cluster.shell(readme_block("storage-$pod.storage.default.svc"))
    cluster.kubectl("apply", "--filename", MANIFEST)
    wait_for(lambda: cluster.items("pods").keys(), PODS)


def schedule(cluster: ControlPlane, pod: str, machine: str) -> None:
    """Binds a pod to a new machine, as the scheduler does."""
    cluster.create({"kind": "Node", "metadata": {"name": machine}})
    cluster.create({"kind": "Binding", "metadata": {"name": pod}, "target": {"kind": "Node", "name": machine}})
