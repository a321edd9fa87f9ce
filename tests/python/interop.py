"""The cases of gRPC's interop descriptions that need no two-way stream.

The arguments are the address of a server, and whether it treats clients as tonic does: `true` or `false`.
"""

import os
import queue
import sys
import unittest

import grpc
from google.protobuf.any_pb2 import Any
from google.protobuf.empty_pb2 import Empty
from interop_pb2 import Exchange, Failure, Payload, Shape
from interop_pb2_grpc import AbsentStub, TestsStub

GZIP = grpc.Compression.Gzip
REQUEST_SIZE = 271_828
REPLY_SIZE = 314_159
MAX_MESSAGE_SIZE = 4 << 20


def large(*, expect_compressed: bool = False, compress_reply: bool = False) -> Exchange:
    payload = Payload(body=bytes(REQUEST_SIZE), expect_compressed=expect_compressed)
    return Exchange(payload=payload, replies=[Shape(size=REPLY_SIZE, compressed=compress_reply)])


class Interop(unittest.TestCase):
    def setUp(self) -> None:
        self.channel = grpc.insecure_channel(sys.argv[1])
        self.addCleanup(self.channel.close)
        self.stub = TestsStub(self.channel)

    def test_empty_unary(self) -> None:
        self.assertEqual(self.stub.Nothing(Empty()), Empty())

    def test_large_unary(self) -> None:
        self.assertEqual(self.stub.Unary(large()).body, bytes(REPLY_SIZE))

    def test_concurrent_large_unary(self) -> None:
        for call in [self.stub.Unary.future(large()) for _ in range(100)]:
            self.assertEqual(len(call.result().body), REPLY_SIZE)

    def test_client_compressed_unary(self) -> None:
        request = large(expect_compressed=True)
        self.assertEqual(self.stub.Unary.future(request).code(), grpc.StatusCode.INVALID_ARGUMENT)
        self.assertEqual(self.stub.Unary(request, compression=GZIP).body, bytes(REPLY_SIZE))

    def test_server_compressed_unary(self) -> None:
        self.assertEqual(self.stub.Unary(large(compress_reply=True)).body, bytes(REPLY_SIZE))

    def test_client_streaming(self) -> None:
        for sizes in ([27_182, 8, 1_828, 45_904], []):
            self.assertEqual(self.stub.Upload(Payload(body=bytes(size)) for size in sizes).size, sum(sizes))

    def test_client_compressed_streaming(self) -> None:
        chunks = [Payload(body=bytes(27_182), expect_compressed=True), Payload(body=bytes(45_904))]
        self.assertEqual(self.stub.Upload.future(iter(chunks)).code(), grpc.StatusCode.INVALID_ARGUMENT)
        self.assertEqual(self.stub.Upload(iter(chunks), compression=GZIP).size, 73_086)

    def test_server_streaming(self) -> None:
        for sizes in ([31_415, 9, 2_653, 58_979], []):
            replies = self.stub.Download(Exchange(replies=[Shape(size=size) for size in sizes]))
            self.assertEqual([len(reply.body) for reply in replies], sizes)

    def test_server_compressed_streaming(self) -> None:
        replies = self.stub.Download(Exchange(replies=[Shape(size=31_415, compressed=True), Shape(size=92_653)]))
        self.assertEqual([len(reply.body) for reply in replies], [31_415, 92_653])

    def test_custom_metadata(self) -> None:
        header, trailer = ("echo-header", "a value"), ("echo-trailer-bin", b"\xab\xab\xab")
        stream = self.stub.Download(large(), metadata=[header, trailer])
        self.assertEqual(len(list(stream)), 1)
        for call in (stream, self.stub.Unary.future(large(), metadata=[header, trailer])):
            self.assertIn(header, call.initial_metadata())
            self.assertIn(trailer, call.trailing_metadata())

    def test_status_code_and_special_message(self) -> None:
        for text in ("a status", "\t\n white space\r\n, 100%, \u263a and \U0001f608\t\n"):
            call = self.stub.Fail.future(Failure(code=2, text=text))
            self.assertEqual((call.code(), call.details()), (grpc.StatusCode.UNKNOWN, text))

    def test_unimplemented_method_and_service(self) -> None:
        for stub in (self.stub, AbsentStub(self.channel)):
            self.assertEqual(stub.Missing.future(Empty()).code(), grpc.StatusCode.UNIMPLEMENTED)

    def test_cancel_after_begin(self) -> None:
        chunks: queue.SimpleQueue[Payload | None] = queue.SimpleQueue()
        call = self.stub.Upload.future(iter(chunks.get, None))
        call.cancel()
        chunks.put(None)
        self.assertEqual(call.code(), grpc.StatusCode.CANCELLED)

    def test_cancel_after_first_response(self) -> None:
        call = self.stub.Hang(Empty())
        next(call)
        call.cancel()
        self.assertEqual(call.code(), grpc.StatusCode.CANCELLED)

    def test_timeout_on_sleeping_server(self) -> None:
        with self.assertRaises(grpc.RpcError) as raised:
            list(self.stub.Hang(Empty(), timeout=0.05))
        self.assertEqual(raised.exception.code(), grpc.StatusCode.DEADLINE_EXCEEDED)

    def test_one_way(self) -> None:
        self.assertEqual(self.stub.Notify(Payload(body=b"x")), Empty())

    def test_typed_error(self) -> None:
        failure, detail = Failure(code=9, text="not the leader"), Any()
        detail.Pack(failure)
        trailers = dict(self.stub.Fail.future(failure).trailing_metadata())
        self.assertIn(detail.SerializeToString(), trailers["grpc-status-details-bin"])

    def test_a_long_status_keeps_its_code(self) -> None:
        cases = {2_900: grpc.StatusCode.FAILED_PRECONDITION, 20_000: grpc.StatusCode.FAILED_PRECONDITION}
        if sys.argv[2] == "true":
            # Like tonic, the server sends the whole status, with the text three times. grpcio takes 8 KiB of it, refuses more than
            # 16 KiB, and decides at random in between.
            cases = {1_500: grpc.StatusCode.FAILED_PRECONDITION, 20_000: grpc.StatusCode.RESOURCE_EXHAUSTED}
        for length, code in cases.items():
            call = self.stub.Fail.future(Failure(code=9, text="x" * length))
            self.assertEqual(call.code(), code)

    def test_too_long_request(self) -> None:
        for compression in (None, GZIP):
            call = self.stub.Notify.future(Payload(body=bytes(MAX_MESSAGE_SIZE)), compression=compression)
            self.assertEqual(call.code(), grpc.StatusCode.RESOURCE_EXHAUSTED)


if __name__ == "__main__":
    result = unittest.main(argv=sys.argv[:1], exit=False).result
    sys.stderr.flush()
    # The threads of grpcio can block an ordinary exit.
    os._exit(0 if result.wasSuccessful() else 1)
