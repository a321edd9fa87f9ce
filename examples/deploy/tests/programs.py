"""A model of the metrics that `storage`, `raft` and `tso` export. `test_programs.py` compares it with real nodes."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate

INTERVAL_SECONDS = 15


@dataclass(frozen=True)
class Node:
    """The condition of one server."""

    is_up: bool = True
    # Whether Prometheus has the target.
    is_target: bool = True
    # Whether the network cuts it off from its peers, but not from Prometheus.
    is_isolated: bool = False
    is_member: bool = True
    # Whether it has taken part in the cluster since it started.
    has_joined: bool = True
    is_disk_hung: bool = False
    is_disk_missing: bool = False
    free_bytes: int = 1 << 30

    @property
    def has_disk(self) -> bool:
        return not self.is_disk_hung and not self.is_disk_missing

    @property
    def is_reachable(self) -> bool:
        return self.is_up and not self.is_isolated


# A node's id is its position, starting from 1.
Nodes = list[Node]
# A metric's name, its labels, and its value. A counter's value is its rate per second.
Sample = tuple[str, str, float]


def input_series(program: str, timeline: list[Nodes], target_labels: str = "") -> list[dict[str, str]]:
    """Returns the series for `promtool test rules`, with one sample for each entry in `timeline`."""
    series: dict[str, dict[int, float]] = {}
    for step, nodes in enumerate(timeline):
        for own in range(1, len(nodes) + 1):
            for name, labels, value in scrape(program, own, nodes):
                selector = f'{name}{{job="{program}",instance="db{own}",{target_labels}{labels}}}'
                series.setdefault(selector, {})[step] = value

    return [{"series": key, "values": notation(key, values, len(timeline))} for key, values in series.items()]


def notation(selector: str, samples: dict[int, float], length: int) -> str:
    values = [samples.get(step, 0) for step in range(length)]
    if "_total{" in selector:
        values = list(accumulate(rate * INTERVAL_SECONDS for rate in values))
    return " ".join(str(value) if step in samples else "stale" for step, value in enumerate(values))


def scrape(program: str, own: int, nodes: Nodes) -> Iterator[Sample]:
    node = nodes[own - 1]
    if node.is_target:
        yield "up", "", int(node.is_up)
    if not (node.is_target and node.is_up):
        return

    prefix = "storage" if program == "storage" else "raft"
    yield f"{prefix}_disk_hung", "", int(node.is_disk_hung)
    yield f"{prefix}_disk_missing", "", int(node.is_disk_missing)
    if not node.is_disk_missing:
        yield f"{prefix}_disk_free_bytes", "", node.free_bytes

    members = {number: peer for number, peer in enumerate(nodes, 1) if peer.is_member}
    yield from storage_samples(own, node, members) if program == "storage" else raft_samples(own, node, members)
    if program == "tso":
        has_files = sum(not peer.is_disk_missing and peer.is_reachable for peer in members.values()) > len(members) / 2
        yield "tso_serving", "", int(own == leader(members) and has_files)


def storage_samples(own: int, node: Node, members: dict[int, Node]) -> Iterator[Sample]:
    yield "gorums_server_connections", "", 1
    yield "storage_ready", "", int(node.is_member and node.has_joined)
    yield "storage_members", "", len(members) if node.is_member else 0

    code = "Ok" if node.has_disk else "Unavailable"
    yield "gorums_server_requests_total", f'method="storage.Registers.Report",code="{code}"', 0.3
    if node.has_disk and any(peer.is_disk_hung for peer in members.values()):
        labels = 'configuration="peers",method="storage.Registers.Write",outcome="deadline_exceeded"'
        yield "gorums_client_calls_total", labels, 1

    for number, peer in members.items():
        labels = f'configuration="peers",node="{number}"'
        yield "gorums_node_connected", labels, int(number == own or (node.is_reachable and peer.is_reachable))
        yield "gorums_node_requests_offered_total", labels, 0.1


def raft_samples(own: int, node: Node, members: dict[int, Node]) -> Iterator[Sample]:
    elected = leader(members)
    yield "raft_ready", "", int(elected is not None and node.is_member and node.has_joined and node.is_reachable)
    yield "raft_voters", "", len(members) if node.is_member and node.has_joined else 0
    yield "raft_leading", "", int(own == elected)

    if own == elected:
        for number in members.keys() - {own}:
            yield "raft_peer_reachable", f'peer="{number}"', int(members[number].is_reachable)


def leader(members: dict[int, Node]) -> int | None:
    """Returns the first member with a working disk, provided that a majority can vote for it."""
    voters = [number for number, node in members.items() if node.is_reachable and node.has_joined]
    if len(voters) <= len(members) / 2:
        return None
    return min(voters, key=lambda number: not members[number].has_disk)
