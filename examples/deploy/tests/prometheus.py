"""A Prometheus server with the README's configuration and the unmodified alert rules."""

import json
import shutil
from typing import Any
from urllib.parse import urlencode

from cluster import Cluster
from support import DEPLOY, get, is_ok, loopback_ip, readme_block, wait_for


class Prometheus:
    """Has scraped every node of the cluster when the constructor returns."""

    def __init__(self, cluster: Cluster) -> None:
        # Debian's Prometheus service may hold the default port on all addresses.
        self.address = f"{loopback_ip()}:19090"
        self.nodes = {f"{ip}:8000": node for node, ip in cluster.ips.items()}
        config = readme_block("scrape_configs")
        for target, node in self.nodes.items():
            config = config.replace(f"db{node}:8000", target)
        (cluster.directory / "prometheus.yaml").write_text(config)
        shutil.copy(DEPLOY / "alerts.yaml", cluster.directory)
        cluster.spawn(
            "prometheus",
            f"--config.file={cluster.directory}/prometheus.yaml",
            f"--storage.tsdb.path={cluster.directory}/prometheus",
            f"--web.listen-address={self.address}",
            "--log.level=warn",
        )
        wait_for(lambda: is_ok(f"http://{self.address}/-/ready"))
        wait_for(lambda: len(self.query("up == 1")), len(self.nodes))

    def api(self, path: str, parameters: dict[str, str]) -> Any:
        return json.loads(get(f"http://{self.address}/api/v1/{path}?{urlencode(parameters)}"))["data"]

    def query(self, expression: str) -> list[dict[str, Any]]:
        return self.api("query", {"query": expression})["result"]

    def alerts(self, expression: str) -> set[tuple[str, int | None]]:
        """Returns each selected alert's name and subject."""
        alerts = [series["metric"] for series in self.query(expression)]
        return {(alert["alertname"], self._subject(alert)) for alert in alerts}

    def _subject(self, alert: dict[str, str]) -> int | None:
        """Returns the `node` label, or else the node that was scraped, or `None` for the whole cluster."""
        if "node" in alert:
            return int(alert["node"])
        return self.nodes[alert["instance"]] if "instance" in alert else None
