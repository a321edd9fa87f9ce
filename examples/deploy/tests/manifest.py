"""The Kubernetes manifest, and the edits that the README makes to it."""

from pathlib import Path
from typing import Any

import yaml
from support import DEPLOY, readme_block


class Manifest:
    """The resources in a manifest, by kind."""

    def __init__(self) -> None:
        items = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
        self.resources: dict[str, Any] = {item["kind"]: item for item in items}
        self.stateful_set = self.resources["StatefulSet"]["spec"]
        self.pod = self.stateful_set["template"]["spec"]
        [self.container] = self.pod["containers"]
        self.files = self.resources["ConfigMap"]["data"]

    def names(self) -> list[str]:
        name = self.resources["StatefulSet"]["metadata"]["name"]
        return [f"{name}-{ordinal}" for ordinal in range(self.stateful_set["replicas"])]

    def set_id_as_in_readme(self, node: int) -> None:
        self.files.update(yaml.safe_load(readme_block(f"serve.id = {node}")))

    def remove_tls_as_in_readme(self) -> None:
        """Turns this into the manifest of a cluster without TLS, with the README's variable."""
        variables = [variable for variable in self.container["env"] if "TLS" not in variable["name"]]
        self.container["env"] = variables + yaml.safe_load(readme_block("name: STORAGE_INSECURE"))
        self.container["volumeMounts"] = [mount for mount in self.container["volumeMounts"] if mount["name"] != "tls"]
        self.pod["volumes"] = [volume for volume in self.pod["volumes"] if volume["name"] != "tls"]

    def edit_nodes(self, old: str, new: str) -> None:
        [nodes] = [variable for variable in self.container["env"] if variable["name"] == "STORAGE_NODES"]
        assert old in nodes["value"]
        nodes["value"] = nodes["value"].replace(old, new)

    def write(self, path: Path) -> None:
        path.parent.mkdir(exist_ok=True)
        path.write_text(yaml.safe_dump_all(self.resources.values()))
