#!/usr/bin/env python3
"""Compares key-value stores on Linux: `benches/stores.py raft=target/release/raft etcd=etcd`.

Starts three nodes of each store on loopback, with default options and their data in $TMPDIR. The stores take turns
under each load. Prints the medians as Markdown; any failed call ends the run.
"""

import argparse
import http.client
import os
import re
import resource
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from pathlib import Path

HOST = "127.0.0.1"
NODES = (1, 2, 3)
KINDS = ("raft", "storage", "etcd")
# Few enough that the warm-up writes them, so that gets find values.
KEYS = 1000
LOADS = [("put", 1), ("put", 256), ("get", 1), ("get", 256)]
START_SECONDS = 30
# The heading and format of each figure that `Cluster.measure` returns.
COLUMNS = {
    "calls/s": ",.0f",
    "median, ms": ".2f",
    "p99, ms": ".2f",
    "node cores": ".2f",
    "client cores": ".2f",
}
PAGE_MARK = "<!-- figures: stores -->\n"


class Cluster:
    """The nodes of one store. They stop, and their data is deleted, when `cleanup` closes."""

    def __init__(self, kind: str, program: str, first_port: int, cleanup: ExitStack) -> None:
        self.kind, self.program = kind, program
        self.data = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.addresses = {node: free_address(first_port + node - 1) for node in NODES}
        # Only etcd has separate ports for its peers.
        self.peers = {node: "http://" + free_address(first_port + len(NODES) + node - 1) for node in NODES}
        self.processes: list[subprocess.Popen[bytes]] = []
        log = cleanup.enter_context((self.data / "log").open("ab"))
        for node in NODES:
            if self.kind != "etcd" and not (self.data / str(node)).exists():
                subprocess.run([self.program, "init", f"--data={self.data / str(node)}"], stdout=log, check=True)
            process = cleanup.enter_context(subprocess.Popen(self.node_command(node), stdout=log, stderr=log))
            cleanup.callback(process.kill)
            self.processes.append(process)

    def node_command(self, node: int) -> list[str]:
        data = self.data / str(node)
        if self.kind != "etcd":
            return [self.program, "serve", f"--id={node}", f"--data={data}", f"--nodes={listed(self.addresses)}"]
        return [
            self.program,
            f"--name={node}",
            f"--data-dir={data}",
            f"--initial-cluster={listed(self.peers)}",
            f"--listen-peer-urls={self.peers[node]}",
            f"--initial-advertise-peer-urls={self.peers[node]}",
            f"--listen-client-urls=http://{self.addresses[node]}",
            f"--advertise-client-urls=http://{self.addresses[node]}",
        ]

    def load_command(self, bench: str) -> list[str]:
        if self.kind != "etcd":
            return [self.program, f"--nodes={listed(self.addresses)}", "bench"]
        # The client of raft finds its leader, so etcd should not have to forward either.
        for address in self.addresses.values():
            with closing(http.client.HTTPConnection(address, timeout=START_SECONDS)) as connection:
                connection.request("GET", "/metrics")
                if b"\netcd_server_is_leader 1" in connection.getresponse().read():
                    return [bench, "etcd", address]
        raise RuntimeError("etcd has no leader")

    def wait_until_writable(self, bench: str) -> None:
        deadline = time.monotonic() + START_SECONDS
        while True:
            time.sleep(0.2)
            try:
                self.measure(bench, "put", 1, "10ms")
                return
            except (ConnectionError, RuntimeError) as error:
                if time.monotonic() > deadline or any(process.poll() is not None for process in self.processes):
                    log = (self.data / "log").read_text(errors="replace")
                    raise RuntimeError(f"{self.program} does not start: {error}\n{log}") from error

    def measure(self, bench: str, operation: str, callers: int, duration: str) -> list[float]:
        reads = 100 if operation == "get" else 0
        command = self.load_command(bench)
        command += [f"--reads={reads}", f"--clients={callers}", f"--keys={KEYS}", f"--duration={duration}"]
        started, nodes, load = time.monotonic(), self.cpu_seconds(), cpu_seconds_of_ended_children()
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        seconds = time.monotonic() - started
        nodes, load = self.cpu_seconds() - nodes, cpu_seconds_of_ended_children() - load
        figures = re.search(r"(\d+)/s +p50 (\S+) ms.* p99 (\S+) ms", ended.stdout)
        if ended.returncode or not figures:
            raise RuntimeError(f"`{' '.join(command)}` failed:\n{ended.stdout}{ended.stderr}")
        return [*map(float, figures.groups()), nodes / seconds, load / seconds]

    def cpu_seconds(self) -> float:
        ticks = 0
        for process in self.processes:
            # `utime` and `stime` of proc_pid_stat(5), counted from after the program's name.
            fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")


def free_address(port: int) -> str:
    """Fails if the port is taken, so that the load never writes to somebody else's store."""
    try:
        socket.create_server((HOST, port)).close()
    except (OSError, OverflowError) as error:
        raise RuntimeError(f"cannot use port {port}, choose another --port: {error}") from error
    return f"{HOST}:{port}"


def listed(addresses: dict[int, str]) -> str:
    return ",".join(f"{node}={address}" for node, address in addresses.items())


def cpu_seconds_of_ended_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def compare(clusters: list[Cluster], bench: str, rounds: int, duration: str) -> str:
    for cluster in clusters:
        cluster.wait_until_writable(bench)
        cluster.measure(bench, "put", 256, "2s")
    samples = defaultdict(list)
    for _ in range(rounds):
        for operation, callers in LOADS:
            for cluster in clusters:
                samples[operation, callers, cluster].append(cluster.measure(bench, operation, callers, duration))
    kinds_differ = len({cluster.kind for cluster in clusters}) == len(clusters)
    lines = [f"| | store | {' | '.join(COLUMNS)} |", "|---|---|" + "--:|" * len(COLUMNS)]
    for (operation, callers, cluster), figures in samples.items():
        medians = map(statistics.median, zip(*figures, strict=True))
        cells = " | ".join(map(format, medians, COLUMNS.values()))
        name = cluster.kind if kinds_differ else cluster.program
        lines.append(f"| {operation}, {callers} in flight | {name} | {cells} |")
    return "\n".join(lines)


def update_page(page: Path, table: str) -> None:
    before, _, rest = page.read_text().partition(PAGE_MARK)
    _, end, after = rest.partition("<!-- end -->")
    if not end:
        raise RuntimeError(f"{page} needs the lines `{PAGE_MARK.strip()}` and `<!-- end -->`")
    page.write_text(f"{before}{PAGE_MARK}{table}\n{end}{after}")


def parse_store(text: str) -> tuple[str, str]:
    kind, _, program = text.partition("=")
    if kind not in KINDS or not program:
        raise argparse.ArgumentTypeError(f"`{text}` is not KIND=PROGRAM, with one of the kinds {', '.join(KINDS)}")
    return kind, program


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("stores", nargs="+", type=parse_store, metavar="KIND=PROGRAM", help=", ".join(KINDS))
    parser.add_argument("--bench", default="target/release/gorums-bench", help="the program that loads etcd")
    parser.add_argument("--rounds", type=int, default=5, help="how often each load runs on each store")
    parser.add_argument("--duration", default="2s", help="how long it runs each time")
    parser.add_argument("--port", type=int, default=7500, help="the first port; each store takes six")
    parser.add_argument("--page", type=Path, help="also replace the table in this Markdown file")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    with ExitStack() as cleanup:
        clusters = [
            Cluster(kind, program, args.port + 2 * len(NODES) * index, cleanup)
            for index, (kind, program) in enumerate(args.stores)
        ]
        table = compare(clusters, args.bench, args.rounds, args.duration)
    print(table)
    if args.page:
        update_page(args.page, table)


if __name__ == "__main__":
    try:
        main()
    except (OSError, RuntimeError) as error:
        sys.exit(f"error: {error}")
