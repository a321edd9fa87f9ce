#!/usr/bin/env python3
"""Fails if gorums has become more costly to compile: `.ci/ir_lines.py`, or with BLESS=1 to save a new baseline.

It counts lines of LLVM IR before optimization, which compile times follow, and which do not vary between runs. It counts them for
`gorums-core` without features, and for one more method of a user's service.
"""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BASELINE = ROOT / ".ci/ir-baseline"
WORK = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "user-crate"
# A count may be this much above its baseline.
TOLERANCE = 0.05
# The cost of a method is the difference between programs with these numbers of methods.
FEW_METHODS, MANY_METHODS = 1, 11

MESSAGE = """
#[derive(Clone, PartialEq, prost::Message)]
pub struct {name} {{
    #[prost(string, tag = "1")] pub key: String,
    #[prost(uint64, tag = "2")] pub version: u64,
}}
"""


def program(methods: int) -> str:
    """A library that serves and calls this many methods, each with its own request and reply."""
    numbers = range(methods)
    messages = "".join(MESSAGE.format(name=f"{kind}{n}") for n in numbers for kind in ("Request", "Reply"))
    signatures = [f"async fn m{n}(&self, request: Request{n}) -> Result<Reply{n}, gorums::Status>" for n in numbers]
    declarations = "".join(f"#[quorumcall] {signature};" for signature in signatures)
    handlers = "".join(f"{signatures[n]} {{ Ok(Reply{n} {{ key: request.key, version: {n} }}) }}" for n in numbers)
    calls = "".join(f"nodes.m{n}(Request{n}::default()).majority().await?;" for n in numbers)
    return f"""{messages}
        #[gorums::service] pub trait Store {{ {declarations} }}
        impl Store for () {{ {handlers} }}
        pub fn methods() -> gorums::Methods {{ StoreServer::new(()).into() }}
        pub fn calls(nodes: gorums::Configuration) -> Box<dyn Future<Output = Result<(), gorums::QuorumError>>> {{
            Box::new(async move {{ {calls} Ok(()) }})
        }}"""


def count_lines(crate: str) -> int:
    """Counts the instructions in the bodies of a crate's functions."""
    with (WORK / f"{crate}.ll").open(encoding="utf-8", errors="replace") as lines:
        return sum(line.startswith("  ") and not line.startswith("   ") for line in lines)


def measure() -> dict[str, int]:
    (WORK / "src").mkdir(parents=True, exist_ok=True)
    programs = []
    for methods in (FEW_METHODS, MANY_METHODS):
        (WORK / "src/lib.rs").write_text(program(methods), encoding="utf-8")
        subprocess.run([ROOT / ".ci/user-crate", "build", "--quiet"], check=True)
        programs.append(count_lines("program"))
    per_method = (programs[1] - programs[0]) // (MANY_METHODS - FEW_METHODS)
    return {"gorums-core": count_lines("gorums_core"), "one more method": per_method}


def main() -> int:
    compiler = subprocess.run(["rustc", "--version"], capture_output=True, text=True, check=True).stdout.strip()
    if os.environ.get("BLESS") == "1":
        rows = "".join(f"{name}: {lines}\n" for name, lines in measure().items())
        BASELINE.write_text(f"# {compiler}\n{rows}", encoding="utf-8")
        return 0
    heading, *saved = BASELINE.read_text(encoding="utf-8").splitlines()
    if heading != f"# {compiler}":
        print(f"the baseline is for {heading[2:]}, and this is {compiler}")
        return 1
    baseline = {name: int(lines) for name, lines in (row.split(": ") for row in saved)}
    counts = measure()
    for name, lines in counts.items():
        print(f"{name}: {lines} lines, {lines / baseline[name]:.3f} of the baseline")
    if any(lines > baseline[name] * (1 + TOLERANCE) for name, lines in counts.items()):
        print(
            f"that is over {TOLERANCE:.0%} more: move the new code out of generic functions, or run this with BLESS=1"
        )
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
