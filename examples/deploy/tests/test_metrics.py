"""The `/metrics` page of `storage`, and the alerts that fire in each state of a cluster."""

import re
from pathlib import Path

from cluster import Cluster
from prometheus_client.openmetrics.parser import text_string_to_metric_families
from promtool import RULES, run_promtool
from states import DAY, INTERVAL_SECONDS, SAMPLES, Client, Node, input_series
from support import DEPLOY, Spawn, get, wait_for

OK = Node()
DOWN = Node(is_up=False)
DELETED = Node(is_up=False, is_target=False)
ISOLATED = Node(is_isolated=True)
FAILING = Node(code="ResourceExhausted")
FULL = Node(free_bytes=16 << 20)
EXPIRING = Node(certificate_days=13)
EXPIRED = Node(certificate_days=0)
INCOMPLETE = Client(outcome="incomplete")

# Each row has the servers, the scraped client if any, the critical alerts, and the warnings.
STATES = {
    "healthy": ([OK, OK, OK], Client(), "", ""),
    "one down": ([OK, OK, DOWN], Client(), "", "InstanceDown NodeUnreachable"),
    "two down": ([OK, DOWN, DOWN], None, "ServiceDown QuorumLost", "InstanceDown NodeUnreachable"),
    "all down": ([DOWN, DOWN, DOWN], None, "ServiceDown", "InstanceDown"),
    "two of four down": ([OK, OK, DOWN, DOWN], None, "ServiceDown QuorumLost", "InstanceDown NodeUnreachable"),
    "two of five down": ([OK, OK, OK, DOWN, DOWN], None, "", "InstanceDown NodeUnreachable"),
    "one target deleted": ([OK, OK, DELETED], None, "", "NodeUnreachable"),
    "two targets deleted": ([OK, DELETED, DELETED], None, "ServiceDown QuorumLost", "NodeUnreachable"),
    "all targets deleted": ([DELETED, DELETED, DELETED], None, "ServiceDown", ""),
    "one isolated": ([OK, OK, ISOLATED], None, "", "NodeUnreachable"),
    "all isolated": ([ISOLATED] * 3, None, "ServiceDown QuorumLost", "NodeUnreachable"),
    "client isolated": ([OK, OK, OK], Client(is_isolated=True), "QuorumLost", "NodeUnreachable"),
    "one fails writes": ([OK, OK, FAILING], Client(), "", "RequestsFailing"),
    "repairs of a failing node fail": ([OK, OK, FAILING], INCOMPLETE, "", "RequestsFailing"),
    "all fail writes": ([FAILING] * 3, None, "ServiceDown", "RequestsFailing"),
    "one down, one fails": ([OK, DOWN, FAILING], None, "ServiceDown", "InstanceDown NodeUnreachable RequestsFailing"),
    "one full": ([OK, OK, FULL], None, "", "DiskFull"),
    "all full": ([FULL] * 3, None, "ServiceDown", "DiskFull"),
    "all expiring": ([EXPIRING] * 3, None, "", "CertificateExpiring"),
    "all expired": ([EXPIRED] * 3, None, "ServiceDown", "CertificateExpiring"),
    "CA expired": ([Node(ca_days=0)] * 3, None, "", "CertificateExpiring"),
    "renewal rejected": ([Node(has_rejected_files=True)] * 3, None, "", "TlsFilesRejected"),
    "missing keys": ([Node(code="NotFound")] * 3, INCOMPLETE, "", ""),
    "ballots lost in replies": ([OK, OK, OK], INCOMPLETE, "", ""),
    "lost ballots, one down": ([Node(code="Aborted")] * 2 + [DOWN], INCOMPLETE, "", "InstanceDown NodeUnreachable"),
    "membership change fails": ([Node(code="Unavailable", method="gorums.Membership.Change")] * 3, None, "", ""),
    "writes need a down node": ([OK, OK, DOWN], INCOMPLETE, "CallsFailing", "InstanceDown NodeUnreachable"),
    "overload": ([OK, OK, OK], Client(outcome="overloaded"), "CallsFailing", ""),
}
# These states are repeated with targets that have their own `node` label, as they often do in Kubernetes.
WITH_NODE_LABEL = ["one down", "two down", "one isolated", "client isolated"]


def test_the_page_is_openmetrics_and_has_every_metric_in_use(spawn: Spawn, tmp_path: Path) -> None:
    cluster = Cluster(spawn, tmp_path)
    cluster.command("put", "color", "blue")
    queries = RULES.read_text() + (DEPLOY / "dashboard.json").read_text()
    # A name with colons is a recording rule.
    expected = {"storage_keys", "storage_disk_free_bytes", *re.findall(r"(?<!:)gorums_\w+", queries)}

    def exported() -> set[str]:
        families = text_string_to_metric_families(get(f"http://{cluster.ips[1]}:8000/metrics"))
        return {sample.name for family in families if family.type != "unknown" for sample in family.samples}

    wait_for(lambda: expected - exported(), set())


def test_each_state_fires_exactly_its_alerts(tmp_path: Path) -> None:
    tests = [promtool_test(state, has_node_label=False) for state in STATES]
    tests += [promtool_test(state, has_node_label=True) for state in WITH_NODE_LABEL]

    run_promtool(tmp_path, tests, f"{INTERVAL_SECONDS}s")


def test_an_outage_is_still_critical_after_three_days(tmp_path: Path) -> None:
    series = [
        {"series": 'up{job="servers"}', "values": "1 0+0x12"},
        {"series": 'gorums_server_connections{job="servers"}', "values": "1 stale"},
    ]
    query = {
        "expr": 'group(ALERTS{alertname="GorumsServiceDown", alertstate="firing"})',
        "eval_time": f"{3 * DAY}s",
        "exp_samples": [{"labels": "{}", "value": 1}],
    }

    run_promtool(tmp_path, [{"input_series": series, "promql_expr_test": [query]}], "6h")


def promtool_test(state: str, has_node_label: bool) -> dict[str, object]:
    nodes, client, critical, warnings = STATES[state]
    expected = [
        {"labels": f'{{alertname="Gorums{name}", severity="{severity}"}}', "value": 1}
        for severity, names in [("critical", critical), ("warning", warnings)]
        for name in names.split()
    ]

    # promtool prints the expression when a test fails, so its comment names the state.
    fired = 'group by (alertname, severity) (last_over_time(ALERTS{alertstate="firing"}[1h]))'
    query = {
        "expr": f"{fired} # {state}, {has_node_label=}",
        "eval_time": f"{SAMPLES * INTERVAL_SECONDS}s",
        "exp_samples": expected,
    }
    return {"input_series": input_series(nodes, client, has_node_label), "promql_expr_test": [query]}
