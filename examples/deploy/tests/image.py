"""Builds the Containerfile without a registry."""

import re
import shutil
from pathlib import Path

from support import DEPLOY, REPOSITORY, STORAGE, run

IMAGE = "localhost/storage"
# Podman's default limits exceed the hard limits of some CI machines.
LIMITS = ["--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"]

# Stands in for the compiler, and checks that it was given the sources but no build artifacts.
CARGO = """#!/bin/sh -e
test "$*" = "build --release --locked --package storage"
test -f Cargo.lock -a -f examples/storage/Cargo.toml -a ! -e target
install -D /prebuilt target/release/storage
"""


def build(podman: list[str], directory: Path) -> None:
    """Builds `IMAGE` on a base image made of this machine's shell and libraries."""
    root = directory / "base"
    programs = ["/bin/sh", "/usr/bin/env", "/usr/bin/install", "/usr/bin/sleep"]
    libraries = re.findall(r"(/\S+) \(0x", run("ldd", STORAGE, *programs))
    (root / "etc").mkdir(parents=True)
    run("cp", "--parents", "--dereference", *programs, *set(libraries), root)
    (root / "etc/nsswitch.conf").write_text("hosts: files dns\n")
    shutil.copy(STORAGE, root / "prebuilt")
    (root / "bin/cargo").write_text(CARGO)
    (root / "bin/cargo").chmod(0o755)
    (root / "Containerfile").write_text("FROM scratch\nCOPY . /\n")

    command = [*podman, "build", "--pull=never", "--network=none", "--layers=false", *LIMITS]
    run(*command, "--tag=localhost/base", root)
    bases = [f"--build-arg={name}=localhost/base" for name in ("BUILD_IMAGE", "RUNTIME_IMAGE")]
    run(*command, *bases, f"--file={DEPLOY}/Containerfile", f"--tag={IMAGE}", REPOSITORY)
