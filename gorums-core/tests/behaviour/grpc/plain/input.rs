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
    framed(1, &read_all(GzEncoder::new(&*text.to_owned().encode_to_vec(), Compression::fast())))
}

#[tokio::test(start_paused = true)]
async fn bad_input_is_refused_with_its_code() {
    // A key and a length take three bytes.
    let (longest, too_long) = ("x".repeat(LIMIT - 3), "x".repeat(LIMIT - 2));
    let cases = [
        (None, framed(0, b"\xff"), Code::Internal),
        (None, vec![0, 0], Code::Internal),
        (None, order("cut")[..7].to_vec(), Code::Internal),
        (None, framed(2, b""), Code::Internal),
        (None, order(&too_long), Code::ResourceExhausted),
        (None, vec![0, 0xff, 0xff, 0xff, 0xff], Code::ResourceExhausted),
        (None, gzipped("x"), Code::Internal),
        (Some(("grpc-encoding", "identity")), gzipped("x"), Code::Internal),
        (Some(("grpc-encoding", "snappy")), gzipped("x"), Code::Unimplemented),
        (Some(SENDS_GZIP), framed(1, b"no gzip"), Code::Internal),
        (Some(SENDS_GZIP), gzipped(&too_long), Code::ResourceExhausted),
        (Some(("grpc-timeout", "soon")), order("x"), Code::Internal),
        (Some(("content-type", "application/grpc+json")), order("x"), Code::Unimplemented),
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
                assert_eq!(world.code(path, &[], order("x").repeat(count)).await, Code::Unimplemented);
            }
        }

        for path in
            ["/", "/plain.Desk", "/plain.Desk/", "/plain.Desk/one", "/plain.Desk/One/", "/plain.Desk/Cbor"]
        {
            assert_eq!(world.code(path, &[], order("x")).await, Code::Unimplemented, "{path}");
        }
        assert!(world.take_log().iter().all(|event| event == "broken"));

        for body in [order(&longest), gzipped(&longest)] {
            assert_eq!(world.code(NOTE, &[SENDS_GZIP], body).await, Code::Ok);
        }

        // The size limit also applies to replies.
        for path in [ONE, MANY, JOIN] {
            assert_eq!(world.code(path, &[], order("long")).await, Code::ResourceExhausted);
        }
        world.assert_idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn messages_may_be_cut_anywhere() {
    for world in World::both(|server| server) {
        for (path, body) in [(ONE, order("ab")), (JOIN, [gzipped("a"), order(""), order("b")].concat())] {
            let (response, mut requests) = world.open(path, &[SENDS_GZIP]).await;
            for byte in body {
                requests.send_data(vec![byte].into(), false).unwrap();
            }
            requests.send_data(Bytes::new(), true).unwrap();
            assert_eq!(read(response).await.0, order("ab"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reply_is_compressed_only_if_the_client_accepts_that() {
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
                let (body, _) = read(world.send(path, headers, order("x")).await).await;
                assert_eq!(body[0], u8::from(is_compressed), "{choice:?} {headers:?}");
                let plain =
                    if is_compressed { framed(0, &read_all(GzDecoder::new(&body[5..]))) } else { body };
                assert_eq!(plain, order("x"));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn metadata_of_the_user_cannot_break_a_response() {
    for (key, len, code) in [
        ("grpc-status", 1, Code::Ok),
        ("content-length", 1, Code::Ok),
        ("upgrade", 1, Code::Internal),
        ("long", 8_000, Code::Internal),
    ] {
        let add = move |call: ServerCall, next: Next| async move {
            let (grpc, mut metadata) = (call.context().grpc().unwrap(), MetadataMap::new());
            metadata.insert(key, "5".repeat(len).parse().unwrap());
            grpc.add_headers(metadata.clone()).and(grpc.add_trailers(metadata))?;
            next.run(call).await
        };

        for world in World::both(|server| server.interceptor(add)) {
            assert_eq!(world.code(ONE, &[], order("x")).await, code, "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_chooses_the_compression_of_each_reply() {
    for world in World::both(|server| server) {
        let (body, _) = read(world.send(MANY, &[ACCEPTS_GZIP], order("alternate")).await).await;
        let (mut rest, mut flags) = (&body[..], Vec::new());
        while let [flag, 0, 0, 0, len, behind @ ..] = rest {
            flags.push(*flag);
            rest = &behind[usize::from(*len)..];
        }
        assert_eq!(flags, [1, 0, 1]);
    }
}
