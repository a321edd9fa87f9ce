"""Calls a Rust node over mutual TLS. Its argument is the address, and its directory has the guide's certificates."""

import os
import sys
from pathlib import Path

import grpc
from node import Node
from register_pb2 import Entry, Key


def main(address: str) -> None:
    credentials = grpc.ssl_channel_credentials(
        root_certificates=Path("ca.pem").read_bytes(),
        private_key=Path("node2.key").read_bytes(),
        certificate_chain=Path("node2.pem").read_bytes(),
    )
    # The test's node is at a loopback address, not at the host that its certificate names.
    options = [("grpc.default_authority", "node2.example.org")]
    node = Node(address, channel=grpc.secure_channel(address, credentials, options))
    print(node.call("example.Register.Write", Entry(key="secure"), Key).key, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
    # The threads of grpcio can block an ordinary exit.
    os._exit(0)
