"""The manifest and the guide's `kubectl` commands, against a real control plane."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from control_plane import ControlPlane
from manifest import Manifest
from support import DEPLOY, Spawn, guide_block, wait_for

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


def test_the_guide_replaces_the_pod_and_the_volume_of_a_dead_machine(cluster: ControlPlane, tmp_path: Path) -> None:
    deploy(cluster)
    schedule(cluster, "storage-1", "worker-2")
    dead = {"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}
    cluster.kubectl("patch", "node", "worker-2", "--subresource=status", "--patch", json.dumps(dead))
    old_pod = cluster.uids("pods")["storage-1"]
    claims = cluster.uids("persistentvolumeclaims")

    # The pod is stuck until the machine is marked as out of service. Its successor keeps the volume.
    with pytest.raises(AssertionError, match="timed out"):
        cluster.kubectl("delete", "pod", "storage-1", "--timeout=5s")
    cluster.shell(guide_block("out-of-service"))
    wait_for(lambda: cluster.uids("pods").get("storage-1") not in (None, old_pod))
    assert cluster.uids("persistentvolumeclaims") == claims

    manifest = Manifest()
    manifest.set_id_as_in_guide(4)
    manifest.write(tmp_path / "deploy/kubernetes.yaml")
    others = {name: uid for name, uid in cluster.uids("pods").items() if name != "storage-1"}
    cluster.shell(guide_block("delete persistentvolumeclaim"))

    old_claim = claims.pop("data-storage-1")
    wait_for(lambda: cluster.uids("persistentvolumeclaims").get("data-storage-1") not in (None, old_claim))
    wait_for(lambda: cluster.items("pods").keys(), PODS)
    assert claims.items() <= cluster.uids("persistentvolumeclaims").items()
    assert others.items() <= cluster.uids("pods").items()


def test_the_guide_keeps_the_last_survivors_volume_in_a_copy_of_its_pod(cluster: ControlPlane) -> None:
    deploy(cluster)
    schedule(cluster, "storage-0", "worker-1")
    survivor = cluster.items("pods")["storage-0"]["spec"]
    claims = cluster.uids("persistentvolumeclaims")

    with ThreadPoolExecutor() as executor:
        commands = executor.submit(cluster.shell, guide_block("kubectl debug"))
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


def deploy(cluster: ControlPlane) -> None:
    cluster.kubectl("apply", "--filename", MANIFEST)
    wait_for(lambda: cluster.items("pods").keys(), PODS)


def schedule(cluster: ControlPlane, pod: str, machine: str) -> None:
    """Binds a pod to a new machine, as the scheduler does."""
    cluster.create({"kind": "Node", "metadata": {"name": machine}})
    cluster.create({"kind": "Binding", "metadata": {"name": pod}, "target": {"kind": "Node", "name": machine}})
