//! Invalid input is rejected with the status that gRPC's `statuscodes.md` and `compression.md` specify.

use std::io::Read;

use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use gorums_core::{MetadataMap, Next, ServerCall};

use super::*;

const LIMIT: usize = 1_000;
const SENDS_GZIP: (&str, &str) = ("grpc-encoding", "gzip");
const ACCEPTS_GZIP: (&str, &str) = ("grpc-accept-encoding", "zstd, gzip");

fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut all = Vec::new();
    reader.read_to_end(&mut all).unwrap();
    all
}

fn gzipped(text: &str) -> Vec<u8> {
    let encoded = text.to_owned().encode_to_vec();
    framed(1, &read_all(GzEncoder::new(&*encoded, Compression::fast())))
}

#[tokio::test(start_paused = true)]
async fn rejects_invalid_input_with_the_specified_code() {
    // The protobuf tag and length take three bytes.
    let longest = "x".repeat(LIMIT - 3);
    let too_long = "x".repeat(LIMIT - 2);
    let cases = [
        (None, framed(0, b"\xff"), Code::Internal),
        (None, vec![0, 0], Code::Internal),
        (None, command("cut")[..7].to_vec(), Code::Internal),
        (None, framed(2, b""), Code::Internal),
        (None, command(&too_long), Code::ResourceExhausted),
        (None, vec![0, 0xff, 0xff, 0xff, 0xff], Code::ResourceExhausted),
        (None, gzipped("x"), Code::Internal),
        (Some(("grpc-encoding", "identity")), gzipped("x"), Code::Internal),
        (Some(("grpc-encoding", "snappy")), gzipped("x"), Code::Unimplemented),
        (Some(SENDS_GZIP), framed(1, b"no gzip"), Code::Internal),
        (Some(SENDS_GZIP), gzipped(&too_long), Code::ResourceExhausted),
        (Some(("grpc-timeout", "soon")), command("x"), Code::Internal),
        (Some(("content-type", "application/grpc+json")), command("x"), Code::Unimplemented),
    ];

    for world in World::both(|server| server.max_message_size(LIMIT)) {
        for path in PATHS {
            for (header, body, code) in &cases {
                let (_, status) = read(world.send(path, header.as_slice(), body.clone()).await).await;
                assert_eq!(status.code(), *code, "{path} {header:?}: {status}");
                assert_eq!(status.metadata().get("grpc-accept-encoding").unwrap(), "gzip,identity");
            }
        }

        // These methods take exactly one request.
        for path in [ONE, NOTE, MANY] {
            for count in [0, 2] {
                assert_eq!(world.code(path, &[], command("x").repeat(count)).await, Code::Unimplemented);
            }
        }

        for path in
            ["/", "/plain.Desk", "/plain.Desk/", "/plain.Desk/one", "/plain.Desk/One/", "/plain.Desk/Cbor"]
        {
            assert_eq!(world.code(path, &[], command("x")).await, Code::Unimplemented, "{path}");
        }
        assert!(world.take_log().iter().all(|event| event == "broken"));

        for body in [command(&longest), gzipped(&longest)] {
            assert_eq!(world.code(NOTE, &[SENDS_GZIP], body).await, Code::Ok);
        }

        // The size limit also applies to replies.
        for path in [ONE, MANY, JOIN] {
            assert_eq!(world.code(path, &[], command("long")).await, Code::ResourceExhausted);
        }
        world.assert_idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn messages_can_be_split_at_any_byte() {
    for world in World::both(|server| server) {
        for (path, body) in [(ONE, command("ab")), (JOIN, [gzipped("a"), command(""), command("b")].concat())]
        {
            let (response, mut requests) = world.open(path, &[SENDS_GZIP]).await;
            for byte in body {
                requests.send_data(vec![byte].into(), false).unwrap();
            }
            requests.send_data(Bytes::new(), true).unwrap();
            assert_eq!(read(response).await.0, command("ab"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reply_is_compressed_only_if_the_client_accepts_gzip() {
    for (choice, headers, is_compressed) in [
        (None, &[SENDS_GZIP, ACCEPTS_GZIP][..], true),
        (None, &[ACCEPTS_GZIP], false),
        (Some(true), &[ACCEPTS_GZIP], true),
        (Some(true), &[SENDS_GZIP], false),
        (Some(false), &[SENDS_GZIP, ACCEPTS_GZIP], false),
    ] {
        let choose = move |call: ServerCall, next: Next| {
            choice.inspect(|choice| call.context().grpc().unwrap().compress_replies(*choice));
            next.run(call)
        };

        for world in World::both(|server| server.interceptor(choose)) {
            for path in [ONE, MANY] {
                let (body, _) = read(world.send(path, headers, command("x")).await).await;
                assert_eq!(body[0], u8::from(is_compressed), "{choice:?} {headers:?}");
                let plain =
                    if is_compressed { framed(0, &read_all(GzDecoder::new(&body[5..]))) } else { body };
                assert_eq!(plain, command("x"));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn user_metadata_cannot_corrupt_a_response() {
    for (key, len, code) in [
        ("grpc-status", 1, Code::Ok),
        ("content-length", 1, Code::Ok),
        ("upgrade", 1, Code::Internal),
        ("long", 8_000, Code::Internal),
    ] {
        let add = move |call: ServerCall, next: Next| async move {
            let grpc = call.context().grpc().unwrap();
            let mut metadata = MetadataMap::new();
            metadata.insert(key, "5".repeat(len).parse().unwrap());
            grpc.add_headers(metadata.clone()).and(grpc.add_trailers(metadata))?;
            next.run(call).await
        };

        for world in World::both(|server| server.interceptor(add)) {
            assert_eq!(world.code(ONE, &[], command("x")).await, code, "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn handler_chooses_compression_per_reply() {
    for world in World::both(|server| server) {
        let (body, _) = read(world.send(MANY, &[ACCEPTS_GZIP], command("alternate")).await).await;

        let mut rest = &body[..];
        let mut flags = Vec::new();
        while let [flag, 0, 0, 0, len, tail @ ..] = rest {
            flags.push(*flag);
            rest = &tail[usize::from(*len)..];
        }
        assert_eq!(flags, [1, 0, 1]);
    }
}
