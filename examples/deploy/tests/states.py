"""Synthetic metrics for the states of a cluster, as input for `promtool test rules`."""

from collections.abc import Iterator
from dataclasses import dataclass

# One healthy sample is followed by this many in the state under test, which outlasts every `for`.
SAMPLES = 7
INTERVAL_SECONDS = 30
DAY = 24 * 60 * 60


@dataclass(frozen=True)
class Node:
    """The condition of one server."""

    is_up: bool = True
    # Whether Prometheus still has the target.
    is_target: bool = True
    # Whether the network cuts it off from the other processes, but not from Prometheus.
    is_isolated: bool = False
    # The status code of its answers to `method`. It answers many more reads successfully.
    code: str = "Ok"
    method: str = "app.Write"
    free_bytes: int = 1 << 30
    certificate_days: int = 90
    ca_days: int = 900
    has_rejected_files: bool = False


@dataclass(frozen=True)
class Client:
    """A scraped client, which writes once per second."""

    outcome: str = "ok"
    is_isolated: bool = False


def input_series(nodes: list[Node], client: Client | None, has_node_label: bool) -> list[dict[str, str]]:
    """Returns the series of all targets. With `has_node_label`, each target is labelled with its machine."""
    targets = {("servers", f"db{own}"): list(server_series(own, nodes)) for own in range(len(nodes))}
    if client:
        targets["clients", "app"] = list(client_series(client, nodes))

    result = []
    for (job, instance), series in targets.items():
        for name, labels, values in series:
            if has_node_label:
                labels = f'node="machine-{instance}",' + labels.replace("node=", "exported_node=")
            result.append({"series": f'{name}{{job="{job}",instance="{instance}",{labels}}}', "values": values})
    return result


def server_series(own: int, nodes: list[Node]) -> Iterator[tuple[str, str, str]]:
    node = nodes[own]
    if not node.is_up:
        yield "up", "", f"1 {gauge(0)}" if node.is_target else "1 stale"
        yield "gorums_server_connections", "", "1 stale"
        return

    yield "up", "", gauge(1)
    yield "gorums_server_connections", "", gauge(1)
    yield "gorums_server_requests_total", 'method="app.Read",code="Ok"', counter(100)
    yield "gorums_server_requests_total", f'method="{node.method}",code="{node.code}"', counter(1)
    yield "storage_disk_free_bytes", "", gauge(node.free_bytes)
    yield "storage_chain_expiry_timestamp_seconds", "", gauge(node.certificate_days * DAY)
    yield "storage_certificate_expiry_timestamp_seconds", "", gauge(min(node.certificate_days, node.ca_days) * DAY)
    yield "storage_tls_files_rejected", "", gauge(int(node.has_rejected_files))
    for number, peer in enumerate(nodes):
        yield from link_series(number, number == own or can_reach(node, peer))


def client_series(client: Client, nodes: list[Node]) -> Iterator[tuple[str, str, str]]:
    yield "up", "", gauge(1)
    yield "gorums_client_pending_calls", "", gauge(0)
    yield "gorums_client_calls_total", f'configuration="main",method="app.Write",outcome="{client.outcome}"', counter(1)
    for number, node in enumerate(nodes):
        yield from link_series(number, can_reach(client, node))


def can_reach(caller: Node | Client, node: Node) -> bool:
    return node.is_up and not node.is_isolated and not caller.is_isolated


def link_series(node: int, is_connected: bool) -> Iterator[tuple[str, str, str]]:
    labels = f'configuration="main",node="{node}",address="db{node}:8080"'
    yield "gorums_node_connected", labels, gauge(int(is_connected))
    yield "gorums_node_requests_offered_total", labels, counter(1)


def gauge(value: int) -> str:
    return f"{value}+0x{SAMPLES}"


def counter(per_second: int) -> str:
    return f"0+{per_second * INTERVAL_SECONDS}x{SAMPLES}"
