#!/usr/bin/env python3
"""Checks that the published crates compile, with all features, against the oldest direct dependencies that they allow.

Cargo can select minimal versions only on nightly. This script instead writes a crate that depends on the published
crates and pins each of their dependencies, as an application with an old lock file would. If Cargo cannot resolve a
pin, that version is yanked or another dependency needs a newer one, so raise the minimum in the manifest.

The crate also checks that `tls-aws-lc` prefers a post-quantum key exchange, which older versions of rustls do not do
by default.
"""

import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
WORK = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "oldest"

Package = dict[str, Any]

PROGRAM = """
fn main() {
    let config = gorums::PrivateKey::ed25519([1; 32]).server_config();
    let preferred_group = config.crypto_provider().kx_groups[0].name();
    assert_eq!(format!("{preferred_group:?}"), "X25519MLKEM768", "`tls-aws-lc` is not post-quantum");
}
"""


def main() -> None:
    (WORK / "src").mkdir(parents=True, exist_ok=True)
    (WORK / "src/main.rs").write_text(PROGRAM)
    (WORK / "Cargo.toml").write_text(manifest(published_packages()))
    (WORK / "Cargo.lock").unlink(missing_ok=True)

    command = ["cargo", "run", "--quiet", "--keep-going", "--target-dir", str(WORK / "target")]
    if subprocess.run(command, cwd=WORK, check=False).returncode != 0:
        raise SystemExit(
            f"a stated minimum version is too old, or lacks a feature: see the pins in {WORK / 'Cargo.toml'}"
        )


def published_packages() -> list[Package]:
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=ROOT)
    return [package for package in json.loads(metadata)["packages"] if package["publish"] != []]


def manifest(packages: list[Package]) -> str:
    lines = ["[workspace]", "[package]", 'name = "oldest"', 'edition = "2024"', "[profile.dev]", "debug = false"]

    lines.append("[dependencies]")
    for package in packages:
        path = json.dumps(str(Path(package["manifest_path"]).parent))
        features = json.dumps(list(package["features"]))
        lines.append(f"{package['name']} = {{ path = {path}, features = {features} }}")

    # Cargo does not allow two pins of compatible versions, so the manifests must agree on each minimum.
    for index, (name, version) in enumerate(sorted(minimums(packages))):
        lines.append(f'pin{index} = {{ package = "{name}", version = "={version}", default-features = false }}')
    return "\n".join(lines) + "\n"


def minimums(packages: list[Package]) -> set[tuple[str, str]]:
    """Returns the name and the oldest allowed version of each registry dependency that users compile."""
    return {
        (dependency["name"], lower_bound(dependency["req"]))
        for package in packages
        for dependency in package["dependencies"]
        if dependency["source"] and dependency["kind"] != "dev" and dependency["target"] != "cfg(gorums_model)"
    }


def lower_bound(requirement: str) -> str:
    """Returns the oldest version that matches, such as `1.3.0` for `^1.3`."""
    bound = re.match(r"(?:\^|~|=|>=)([^,]+)", requirement)
    if not bound:
        raise SystemExit(f"the requirement `{requirement}` must start with its lower bound")

    version = bound[1]
    return version + ".0" * (2 - version.count("."))


if __name__ == "__main__":
    main()
