"""The alerts that fire for `storage`, `raft` and `tso`, in one table of states."""

import re
import shutil
from pathlib import Path

import pytest
from cluster import Cluster
from programs import INTERVAL_SECONDS, Node, Nodes, input_series, scrape
from prometheus_client.openmetrics.parser import text_string_to_metric_families
from promtool import RULES, run_promtool
from support import Spawn, get, is_ok, wait_for

PROGRAMS = ["storage", "raft", "tso"]

OK = Node()
DOWN = Node(is_up=False)
DELETED = Node(is_up=False, is_target=False)
ISOLATED = Node(is_isolated=True)
STARTING = Node(has_joined=False)
HUNG = Node(is_disk_hung=True)
WIPED = Node(is_disk_missing=True)
FULL = Node(free_bytes=16 << 20)
SPARE = Node(is_member=False)
RETIRED = Node(is_member=False, is_up=False)
ABSENT = Node(is_member=False, is_up=False, is_target=False)

Timeline = list[Nodes]


def lasting(seconds: int, *nodes: Node) -> Timeline:
    return [list(nodes)] * (seconds // INTERVAL_SECONDS)


def steady(*nodes: Node) -> Timeline:
    """Starts healthy, and then stays in a state for longer than any `for`."""
    return lasting(15, *(OK if node.is_member else node for node in nodes)) + lasting(180, *nodes)


def flapping(*nodes: Node, healthy: int = 15, faulty: int = 60) -> Timeline:
    """Alternates between two states for about seven minutes. The fault never outlasts a `for`."""
    cycle = lasting(healthy, *[OK] * len(nodes)) + lasting(faulty, *nodes)
    return cycle * (450 // (healthy + faulty))


def rolling_restart(down: Node) -> Timeline:
    """Restarts each node in turn. Scrapes are not simultaneous, so one node seems to overlap with the next."""
    timeline = lasting(15, OK, OK, OK)
    for nodes in [(down, OK, OK), (STARTING, down, OK), (OK, STARTING, down)]:
        timeline += lasting(15, *nodes) + lasting(45, *(node if node == down else OK for node in nodes))
    return timeline + lasting(15, OK, OK, STARTING) + lasting(120, OK, OK, OK)


REPLACEMENT = steady(OK, OK, DOWN, ABSENT) + lasting(180, OK, OK, DOWN, SPARE) + lasting(60, OK, OK, RETIRED, OK)

# Each row has a timeline, the highest severity that ever fires, and an alert that fires with it.
STATES = {
    "idle": (steady(OK, OK, OK), "", ""),
    "slow first start": (lasting(75, STARTING, STARTING, DOWN) + lasting(180, OK, OK, OK), "", ""),
    "rolling restart": (rolling_restart(DOWN), "", ""),
    "rolling restart of pods": (rolling_restart(DELETED), "", ""),
    "one down": (steady(OK, OK, DOWN), "warning", "InstanceDown"),
    "one deleted": (steady(OK, OK, DELETED), "warning", "NodeUnreachable"),
    "one isolated": (steady(OK, OK, ISOLATED), "warning", "NodeUnreachable"),
    "one hung": (steady(OK, OK, HUNG), "warning", "InstanceNotReady"),
    "one wiped": (steady(OK, OK, WIPED), "warning", "InstanceNotReady"),
    "one full": (steady(OK, OK, FULL), "warning", "DiskFull"),
    "one in a crash loop": (flapping(OK, OK, DOWN), "warning", "InstanceDown"),
    "one keeps hanging": (flapping(OK, OK, HUNG), "warning", "InstanceNotReady"),
    "two of five deleted": (steady(OK, OK, OK, DELETED, DELETED), "warning", "NodeUnreachable"),
    "one replaced": (REPLACEMENT, "warning", "InstanceDown"),
    "one down beside a retired target": (steady(OK, OK, DOWN, RETIRED), "warning", "InstanceDown"),
    "two down": (steady(OK, DOWN, DOWN), "critical", "ServiceDown"),
    "two down beside spares": (steady(OK, DOWN, DOWN, SPARE, SPARE), "critical", "ServiceDown"),
    "all down": (steady(DOWN, DOWN, DOWN), "critical", "ServiceDown"),
    "all deleted": (steady(DELETED, DELETED, DELETED), "critical", "ServiceDown"),
    "all isolated": (steady(ISOLATED, ISOLATED, ISOLATED), "critical", "ServiceDown"),
    "two hung": (steady(OK, HUNG, HUNG), "critical", "ServiceDown"),
    "one down, one full": (steady(OK, DOWN, FULL), "critical", "ServiceDown"),
    "two of five deleted, one wiped": (steady(OK, OK, WIPED, DELETED, DELETED), "critical", "ServiceDown"),
    "two in a crash loop": (flapping(OK, DOWN, DOWN), "critical", "ServiceDown"),
    "two down a third of the time": (flapping(OK, DOWN, DOWN, healthy=60, faulty=30) * 2, "critical", "ServiceDown"),
    "never forms": (lasting(180, STARTING, STARTING, STARTING), "critical", "ServiceDown"),
    "never forms without its peers": (lasting(180, STARTING, DELETED, DELETED), "critical", "ServiceDown"),
}


@pytest.mark.parametrize("program", PROGRAMS)
def test_each_state_has_the_right_severity(program: str, tmp_path: Path) -> None:
    tests = []
    for state, (timeline, severity, alert) in STATES.items():
        expected = [("severity", "critical", severity == "critical")]
        expected.append(("alertname", f"Gorums{alert}", True) if alert else ("severity", "warning", False))

        # promtool prints the expression when a test fails, so its comment names the state.
        checks = {
            f'last_over_time(ALERTS{{alertstate="firing", {label}="{value}"}}[1h]) # {state}\n': has_fired
            for label, value, has_fired in expected
        }
        tests.append(promtool_test(input_series(program, timeline), timeline, checks))

    run_promtool(tmp_path, tests, f"{INTERVAL_SECONDS}s")


def test_alerts_resolve_two_minutes_after_a_crash_loop(tmp_path: Path) -> None:
    timeline = flapping(OK, DOWN, DOWN) + lasting(135, OK, OK, OK)

    test = promtool_test(input_series("raft", timeline), timeline, {"ALERTS": False})
    run_promtool(tmp_path, [test], f"{INTERVAL_SECONDS}s")


def test_labelled_servers_that_never_start_are_critical(tmp_path: Path) -> None:
    timeline = lasting(180, DOWN, DOWN, DOWN)
    series = input_series("raft", timeline, 'gorums="server",')

    test = promtool_test(series, timeline, {'ALERTS{alertstate="firing", severity="critical"}': True})
    run_promtool(tmp_path, [test], f"{INTERVAL_SECONDS}s")


def test_a_tso_leader_that_rejects_calls_is_critical(tmp_path: Path) -> None:
    timeline = steady(OK)
    series = input_series("tso", timeline)
    [serving] = [entry for entry in series if entry["series"].startswith("tso_serving")]
    serving["values"] = f"0+0x{len(timeline)}"

    test = promtool_test(series, timeline, {'ALERTS{alertstate="firing", severity="critical"}': True})
    run_promtool(tmp_path, [test], f"{INTERVAL_SECONDS}s")


@pytest.mark.parametrize("program", PROGRAMS)
def test_the_model_matches_real_nodes(program: str, spawn: Spawn, tmp_path: Path) -> None:
    cluster = Cluster(spawn, tmp_path, program)
    assert_model_matches(cluster, [OK, OK, OK])

    shutil.rmtree(tmp_path / "3")
    assert_model_matches(cluster, [OK, OK, WIPED])

    cluster.processes[3].kill()
    assert_model_matches(cluster, [OK, OK, DOWN])

    cluster.processes[2].kill()
    assert_model_matches(cluster, [OK, DOWN, DOWN])


@pytest.mark.parametrize("program", PROGRAMS)
def test_the_model_matches_a_cluster_that_never_forms(program: str, spawn: Spawn, tmp_path: Path) -> None:
    assert_model_matches(Cluster(spawn, tmp_path, program, absent=[2, 3]), [STARTING, DOWN, DOWN])


def test_the_model_covers_the_metrics_that_the_rules_use() -> None:
    modelled = {name for program in PROGRAMS for name, _, _ in scrape(program, 1, [OK, OK, OK])}
    used = set(re.findall(r"\b(?:storage|raft|tso)_\w+", RULES.read_text()))

    # The programs' own tests check these, because they need TLS.
    names = ["certificate_expiry_timestamp_seconds", "chain_expiry_timestamp_seconds", "tls_files_rejected"]
    assert used - modelled == {f"{prefix}_{name}" for prefix in ["storage", "raft"] for name in names}


def promtool_test(series: list[dict[str, str]], timeline: Timeline, checks: dict[str, bool]) -> dict[str, object]:
    """Returns a test of whether each expression in `checks` has a result at the end of the timeline."""
    queries = [
        {
            "expr": f"group({expression})",
            "eval_time": f"{(len(timeline) - 1) * INTERVAL_SECONDS}s",
            "exp_samples": [{"labels": "{}", "value": 1}] if has_result else [],
        }
        for expression, has_result in checks.items()
    ]
    return {"input_series": series, "promql_expr_test": queries}


def assert_model_matches(cluster: Cluster, nodes: Nodes) -> None:
    """Waits until each running node exports the model's series. Any node may be the leader."""
    program = cluster.program.name
    running = [own for own, node in enumerate(nodes, 1) if node.is_up]
    wait_for(lambda: all(is_ok(f"http://{cluster.ips[own]}:8000/metrics") for own in running))

    def unmatched() -> list[object]:
        pages = {own: exported(cluster.ips[own]) for own in running}
        leader = next((own for own, page in pages.items() if has_sample(page, "raft_leading", "", 1)), 1)

        # The model elects node 1, so swap it with the real leader.
        renamed = {own: own for own in running} | {1: leader, leader: 1}
        model = [nodes[renamed.get(own, own) - 1] for own in range(1, len(nodes) + 1)]
        return [
            (own, name, labels, value)
            for own in running
            for name, labels, value in scrape(program, renamed[own], model)
            if not has_sample(pages[own], name, labels.replace(f'peer="{leader}"', 'peer="1"'), value)
        ]

    wait_for(unmatched, [])


def exported(ip: str) -> list[tuple[str, dict[str, str], float]]:
    families = text_string_to_metric_families(get(f"http://{ip}:8000/metrics"))
    samples = [(sample.name, sample.labels, sample.value) for family in families for sample in family.samples]
    return [("up", {}, 1), *samples]


def has_sample(page: list[tuple[str, dict[str, str], float]], name: str, labels: str, value: float) -> bool:
    """Looks for a sample with at least these labels. The value is compared unless it depends on the machine or time."""
    wanted = dict(re.findall(r'(\w+)="(.*?)"', labels))
    values = [found for metric, actual, found in page if metric == name and wanted.items() <= actual.items()]
    return bool(values) if name.endswith(("_total", "_bytes", "_connections")) else value in values
