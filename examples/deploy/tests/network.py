"""A private pod network with cluster DNS. It has no route out, so no packet or lookup leaves the test."""

import ctypes
import itertools
import os
import socket
import struct
import threading
from pathlib import Path

from support import Spawn, run, wait_for

CLONE_NEWNET = 0x4000_0000
BRIDGE = "pods"
# The address of the test process, and of the DNS server.
GATEWAY = "10.88.0.1"
DOMAIN = "cluster.local"

DNS_HEADER_BYTES = 12
TYPE_A = b"\0\1"
NXDOMAIN = 3


class Network:
    """Moves the calling thread, and all that it starts from now on, into a new network namespace."""

    def __init__(self) -> None:
        assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0, "creating a network namespace needs root"
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "name", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", BRIDGE)

        self.records: dict[str, str] = {}
        self.lookups: set[str] = set()
        self._hosts = itertools.count(2)
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((GATEWAY, 53))
        threading.Thread(target=self._serve_dns, daemon=True).start()

    def add_host(self, spawn: Spawn) -> tuple[str, Path]:
        """Creates a network namespace with a new IP address, and returns both."""
        host = next(self._hosts)
        ip = f"{GATEWAY.rpartition('.')[0]}.{host}"
        keeper = spawn("unshare", "--net", "sleep", "infinity")
        namespace = Path(f"/proc/{keeper.pid}/ns/net")
        wait_for(lambda: os.readlink(namespace) != os.readlink("/proc/thread-self/ns/net"))

        peer = ["peer", "name", "eth0", "netns", str(keeper.pid)]
        run("ip", "link", "add", "name", f"pod{host}", "master", BRIDGE, "up", "type", "veth", *peer)
        for command in ["link set lo up", "link set eth0 up", f"address add {ip}/24 dev eth0"]:
            run("nsenter", f"--net={namespace}", "ip", *command.split())
        return ip, namespace

    def _serve_dns(self) -> None:
        while True:
            query, sender = self._socket.recvfrom(512)
            self._socket.sendto(self._answer(query), sender)

    def _answer(self, query: bytes) -> bytes:
        """Answers a query with a single question, in the format of RFC 1035."""
        labels = []
        end = DNS_HEADER_BYTES
        while length := query[end]:
            labels.append(query[end + 1 : end + 1 + length].decode())
            end += 1 + length
        name = ".".join(labels)
        self.lookups.add(name)

        ip = self.records.get(name)
        record = b""
        if ip and query[end + 1 : end + 3] == TYPE_A:
            # A pointer to the question's name, the type, the class, the TTL, and the length of the address.
            record = struct.pack("!HHHIH", 0xC000 + DNS_HEADER_BYTES, 1, 1, 0, 4) + socket.inet_aton(ip)

        flags = 0x8580 | (0 if ip else NXDOMAIN)
        header = query[:2] + struct.pack("!5H", flags, 1, bool(record), 0, 0)
        return header + query[DNS_HEADER_BYTES : end + 5] + record


def resolv_conf(namespace: str) -> str:
    """Returns the resolver configuration that a kubelet gives to a pod."""
    return f"nameserver {GATEWAY}\nsearch {namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}\noptions ndots:5\n"
