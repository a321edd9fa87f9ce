"""Background writes through a node's plain gRPC service."""

import itertools
import sys
import threading
from dataclasses import dataclass
from typing import Self

import grpc
from support import REPOSITORY, TIMEOUT, wait_for

sys.path.append(str(REPOSITORY / "examples/storage/proto"))
messages, services = grpc.protos_and_services("kv.proto")

# Seconds between writes. The load is light, so that several clusters can share a small machine.
PAUSE = 0.2


@dataclass
class Tls:
    """What a client needs to connect with mutual TLS."""

    credentials: grpc.ChannelCredentials
    server_name: str


def connect(ip: str, tls: Tls | None) -> grpc.Channel:
    target = f"ipv4:{ip}:8080"
    options = [("grpc.enable_http_proxy", 0)]
    if tls is None:
        return grpc.insecure_channel(target, options)
    return grpc.secure_channel(target, tls.credentials, [*options, ("grpc.ssl_target_name_override", tls.server_name)])


class Writer:
    """Writes new keys for the duration of a `with` block. Each value equals its key."""

    def __init__(self, ip: str, prefix: str = "key", tls: Tls | None = None) -> None:
        self.tls = tls
        self.prefix = prefix
        self.acknowledged: list[str] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write, args=[ip])

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def wait_for_writes(self, count: int = 10) -> None:
        goal = len(self.acknowledged) + count
        wait_for(lambda: len(self.acknowledged) >= goal)

    def _write(self, ip: str) -> None:
        with connect(ip, self.tls) as channel:
            store = services.KeyValueStub(channel)
            numbers = itertools.count()
            while not self._stop.wait(PAUSE):
                key = f"{self.prefix}{next(numbers)}"
                try:
                    store.Put(messages.PutRequest(key=key.encode(), value=key.encode()), timeout=TIMEOUT)
                except grpc.RpcError:
                    continue
                self.acknowledged.append(key)
