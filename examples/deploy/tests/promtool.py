"""Evaluates the alert rules on synthetic series."""

import json
from pathlib import Path

import yaml
from support import DEPLOY, run

RULES = DEPLOY / "alerts.yaml"


def run_promtool(directory: Path, tests: list[dict[str, object]], interval: str) -> None:
    """Runs the tests, with one sample and one evaluation of the rules per `interval`."""
    [group] = yaml.safe_load(RULES.read_text())["groups"]
    (directory / "rules.json").write_text(json.dumps({"groups": [group | {"interval": interval}]}))

    tests = [test | {"interval": interval} for test in tests]
    suite = {"rule_files": ["rules.json"], "evaluation_interval": interval, "tests": tests}
    (directory / "tests.json").write_text(json.dumps(suite))
    run("promtool", "test", "rules", directory / "tests.json")
