"""The alerts and the dashboard against a live cluster. The rules run in real time, so each test takes minutes."""

import contextlib
import json
import math
import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster
from prometheus import Prometheus
from support import DEPLOY, Spawn, wait_for
from writer import Writer

# Seconds for an alert to fire or resolve: twice the longest window plus `for` that these tests wait out.
ALERT_TIMEOUT = 360
# The number of rule evaluations in three minutes, which is longer than any `for`.
EVALUATIONS = 12

PENDING_OR_FIRING = "ALERTS"
FIRING = 'ALERTS{alertstate="firing"}'
CRITICAL = 'ALERTS{alertstate="firing", severity="critical"}'
EVER_FIRED = f"last_over_time({FIRING}[1h])"


@pytest.fixture
def cluster(spawn: Spawn, tmp_path: Path) -> Cluster:
    return Cluster(spawn, tmp_path)


@pytest.fixture(params=["idle", "writing"])
def is_writing(request: pytest.FixtureRequest, cluster: Cluster) -> Iterator[bool]:
    if request.param == "idle":
        yield False
        return
    with Writer(cluster.ips[1]) as writer:
        writer.wait_for_writes()
        yield True


@pytest.mark.usefixtures("is_writing")
def test_a_healthy_cluster_has_no_alerts_and_fills_the_dashboard(cluster: Cluster) -> None:
    prometheus = Prometheus(cluster)
    evaluated = f"count_over_time(node:gorums_node_connected:in_use[1h]) > {EVALUATIONS}"
    wait_for(lambda: bool(prometheus.query(evaluated)), timeout=ALERT_TIMEOUT)
    assert prometheus.alerts(f"{EVER_FIRED} or {PENDING_OR_FIRING}") == set()
    [group] = prometheus.api("rules", {})["groups"]
    assert {rule["health"] for rule in group["rules"]} == {"ok"}

    dashboard = json.loads((DEPLOY / "dashboard.json").read_text())
    [variable] = [variable for variable in dashboard["templating"]["list"] if variable["type"] == "query"]
    [(selector, label)] = re.findall(r"label_values\((.*), (\w+)\)", variable["query"])
    [job] = prometheus.api(f"label/{label}/values", {"match[]": selector})
    for panel in dashboard["panels"]:
        [target] = panel["targets"]
        result = prometheus.query(target["expr"].replace("$job", job).replace("$__rate_interval", "1m"))
        assert any(math.isfinite(float(series["value"][1])) for series in result), panel["title"]
        assert set(re.findall(r"{{(\w+)}}", target["legendFormat"])) <= result[0]["metric"].keys(), panel["title"]


@pytest.mark.parametrize("fault", [signal.SIGTERM, signal.SIGSTOP], ids=["stopped", "frozen"])
def test_a_failed_node_alerts_until_it_is_replaced(cluster: Cluster, is_writing: bool, fault: signal.Signals) -> None:
    prometheus = Prometheus(cluster)
    cluster.processes[2].send_signal(fault)
    expected = {("GorumsInstanceDown", 2), ("GorumsNodeUnreachable", 2)}
    if is_writing:
        expected.add(("GorumsNodeMissedRequests", 2))
    wait_for(lambda: prometheus.alerts(FIRING), expected, ALERT_TIMEOUT)
    assert prometheus.alerts(EVER_FIRED) == expected

    cluster.replace(2, 4)
    wait_for(lambda: prometheus.alerts(PENDING_OR_FIRING), set(), ALERT_TIMEOUT)
    assert prometheus.alerts(f'{EVER_FIRED} and last_over_time(ALERTS{{severity="critical"}}[1h])') == set()


def test_a_lost_majority_is_critical(cluster: Cluster, is_writing: bool) -> None:
    prometheus = Prometheus(cluster)
    cluster.processes[2].send_signal(signal.SIGTERM)
    cluster.processes[3].send_signal(signal.SIGSTOP)
    expected = {("GorumsServiceDown", None), ("GorumsQuorumLost", 1)}
    if is_writing:
        expected.add(("GorumsCallsFailing", 1))
    wait_for(lambda: prometheus.alerts(CRITICAL), expected, ALERT_TIMEOUT)


def test_rejected_writes_are_critical_only_on_a_majority(cluster: Cluster) -> None:
    prometheus = Prometheus(cluster)

    # The client is not scraped.
    def alerts_after_a_write(expression: str) -> set[tuple[str, int | None]]:
        with contextlib.suppress(AssertionError):
            cluster.command("put", "color", "blue")
        return prometheus.alerts(expression)

    # A node without its directory stays up and rejects writes.
    shutil.rmtree(cluster.directory / "2")
    expected = {("GorumsRequestsFailing", 2), ("GorumsInstanceNotReady", 2)}
    wait_for(lambda: alerts_after_a_write(FIRING), expected, ALERT_TIMEOUT)
    assert prometheus.alerts('last_over_time(ALERTS{severity="critical"}[1h])') == set()

    shutil.rmtree(cluster.directory / "3")
    wait_for(lambda: alerts_after_a_write(CRITICAL), {("GorumsServiceDown", None)}, ALERT_TIMEOUT)
