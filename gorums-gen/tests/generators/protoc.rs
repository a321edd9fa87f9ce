//! Runs the plugin with a real `protoc`.
//!
//! Set `PROTOC` to override the one on the `PATH`. The value may include arguments, as in
//! `python3 -m grpc_tools.protoc`.

use std::env;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use crate::common::{Project, without_insertion_point};

fn protoc() -> Command {
    let command_line = env::var("PROTOC").unwrap_or_else(|_| "protoc".to_owned());
    let mut words = command_line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or("protoc"));
    command.args(words);
    command
}

const NO_PROTOC: &str = "protoc not found: install protobuf-compiler, or set PROTOC";

/// Runs `protoc` with the plugin in the project directory.
fn run(protoc: &mut Command, project: &Project, arguments: &[&str]) -> Output {
    fs::write(project.path().join("gorums.proto"), gorums_gen::PROTO).unwrap();
    protoc
        .current_dir(project.path())
        .arg(concat!("--plugin=protoc-gen-gorums=", env!("CARGO_BIN_EXE_protoc-gen-gorums")))
        .args(["-I", "."])
        .args(arguments)
        .output()
        .expect(NO_PROTOC)
}

fn assert_success(output: &Output) {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

const STORAGE: &str = include_str!("../golden/storage.proto");

#[test]
#[ignore = "needs protoc"]
fn protoc_output_matches_builder_output() {
    let mut protoc = protoc();
    let project = Project::new(&[("test.proto", STORAGE)]);
    assert_success(&run(&mut protoc, &project, &["--gorums_out=out", "test.proto"]));
    assert_eq!(project.outputs(), ["storage.rs"]);
    assert_eq!(without_insertion_point(&project.output("storage.rs")), include_str!("../golden/storage.rs"));
}

#[test]
#[ignore = "needs protoc"]
fn protoc_forwards_parameters() {
    let mut protoc = protoc();
    let project = Project::new(&[("test.proto", STORAGE)]);
    let arguments = ["--gorums_out=messages=false,server=false:out", "test.proto"];
    assert_success(&run(&mut protoc, &project, &arguments));
    assert_eq!(project.outputs(), ["storage.gorums.rs"]);
    assert!(!project.output("storage.gorums.rs").contains("trait Storage:"));
}

#[test]
#[ignore = "needs protoc"]
fn protoc_reports_plugin_errors() {
    let mut protoc = protoc();
    let project = Project::with_methods("rpc A(M) returns (stream M);\nrpc Latency(M) returns (M);");

    let output = run(&mut protoc, &project, &["--gorums_out=out", "test.proto"]);
    assert!(!output.status.success());
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains("test.S.A: a method that replies with a stream needs a call type; "), "{stderr}");
    assert!(stderr.contains("test.S.Latency: `latency` would clash with "), "{stderr}");
    assert_eq!(project.outputs(), [""; 0]);
}

#[test]
#[ignore = "needs protoc"]
fn protoc_descriptor_sets_keep_call_types() {
    let mut protoc = protoc();
    let project = Project::new(&[("test.proto", STORAGE)]);
    let arguments =
        ["--include_imports", "--include_source_info", "--descriptor_set_out=set.bin", "test.proto"];
    assert_success(&run(&mut protoc, &project, &arguments));

    let set = fs::read(project.path().join("set.bin")).unwrap();
    gorums_gen::configure().out_dir(project.out_dir()).compile_fds(&set).unwrap();
    assert_eq!(project.output("storage.rs"), include_str!("../golden/storage.rs"));
}

#[test]
#[ignore = "needs protoc"]
fn proto2_fields_may_share_json_name() {
    let mut protoc = protoc();
    let source = "syntax = \"proto2\"; package test;
message M { message Inner { optional int32 part_1 = 1; optional int32 part1 = 2; } }";
    let project = Project::new(&[("test.proto", source)]);

    assert_success(&run(&mut protoc, &project, &["--gorums_out=out", "test.proto"]));
    let from_protoc = project.output("test.rs");
    assert!(from_protoc.contains("pub part_1: "), "{from_protoc}");
    assert!(from_protoc.contains("pub part1: "), "{from_protoc}");

    project.compile(gorums_gen::configure()).unwrap();
    assert_eq!(project.output("test.rs"), without_insertion_point(&from_protoc));
}

#[test]
#[ignore = "needs protoc"]
fn non_utf8_comments_match_build_script_output() {
    // The source has Latin-1 and GBK text in detached, leading and trailing comments.
    let source = b"syntax = \"proto3\"; package test; import \"gorums.proto\";
\n// caf\xe9\n\n// Gr\xf6\xdfe\nmessage M {
  int32 a = 1; // \xd6\xd0\xce\xc4
}
service S { rpc A(M) returns (M) { option (gorums.quorumcall) = true; } }";
    let project = Project::new(&[]);
    fs::write(project.path().join("test.proto"), source).unwrap();

    assert_success(&run(&mut protoc(), &project, &["--gorums_out=file_descriptor_set:out", "test.proto"]));
    let from_protoc = project.output("test.rs");

    project.compile(gorums_gen::configure()).unwrap();
    assert!(from_protoc.starts_with(&project.output("test.rs")), "{from_protoc}");
    assert!(from_protoc.contains("xf6"), "{from_protoc}");
    assert!(from_protoc.contains("trait SClient"), "{from_protoc}");
}

#[test]
#[ignore = "needs protoc"]
fn non_utf8_string_error_names_file() {
    let start = b"syntax = \"proto2\"; import \"google/protobuf/descriptor.proto\";
        extend google.protobuf.FieldOptions { optional string note = 50000; } message M { optional string a = 1 [";
    for option in ["default", "(note)"] {
        let project = Project::new(&[]);
        let source = [start, option.as_bytes(), b" = \"caf\xe9\"]; }"].concat();
        fs::write(project.path().join("test.proto"), source).unwrap();

        let output = run(&mut protoc(), &project, &["--gorums_out=out", "test.proto"]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains("--gorums_out: test.proto: "), "{stderr}");
        assert!(stderr.contains("are UTF-8"), "{stderr}");
    }
}

#[test]
#[ignore = "needs a protoc that supports editions"]
fn plugin_supports_editions() {
    let mut protoc = protoc();
    let source = "edition = \"2023\"; package test; import \"gorums.proto\";
option features.field_presence = IMPLICIT;
message M { string plain = 1; string maybe = 2 [features.field_presence = EXPLICIT]; }
service S { rpc A(M) returns (M) { option (gorums.quorumcall) = true; } }";
    let project = Project::new(&[("test.proto", source)]);

    let output = run(&mut protoc, &project, &["--gorums_out=out", "test.proto"]);
    assert_success(&output);
    let from_protoc = project.output("test.rs");

    project.compile(gorums_gen::configure()).unwrap();
    assert_eq!(without_insertion_point(&from_protoc), project.output("test.rs"));
    assert!(from_protoc.contains("trait SClient"));
    assert!(from_protoc.contains("#[prost(string, optional, tag = \"2\")]"));
}

#[test]
#[ignore = "needs a protoc that supports editions"]
fn protoc_accepts_go_features() {
    let mut protoc = protoc();
    let source = "edition = \"2023\"; package test; import \"google/protobuf/go_features.proto\";
option features.(pb.go).api_level = API_OPAQUE;
message M { string a = 1; }
enum E { option features.(pb.go).strip_enum_prefix = STRIP_ENUM_PREFIX_STRIP; E_ZERO = 0; }";
    let features = ("google/protobuf/go_features.proto", gorums_gen::GO_FEATURES);
    let project = Project::new(&[("test.proto", source), features]);

    let arguments = ["--include_imports", "--descriptor_set_out=set.bin", "--gorums_out=out", "test.proto"];
    let output = run(&mut protoc, &project, &arguments);
    assert_success(&output);
    let from_protoc = project.output("test.rs");

    let set = fs::read(project.path().join("set.bin")).unwrap();
    gorums_gen::configure().out_dir(project.out_dir()).compile_fds(&set).unwrap();
    assert_eq!(project.outputs(), ["test.rs"]);
    assert_eq!(project.output("test.rs"), without_insertion_point(&from_protoc));
}

/// Uses files in editions 2023 and 2024, written in the style of Gorums for Go, along with a copy of
/// `gorums.proto`. A comment in each file explains what it tests.
#[test]
#[ignore = "needs a protoc that supports editions"]
fn editions_output_is_identical_for_protoc_and_build_script() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/editions");
    // `other_twin.proto` reuses the names in `twin.proto`, so it needs a separate run.
    let runs: [&[&str]; 2] = [
        &["calls/other_twin.proto", "common/common.proto"],
        &[
            "calls/every.proto",
            "calls/twin.proto",
            "common/common.proto",
            "counter/counter.proto",
            "library/library.proto",
            "plain/plain.proto",
            "probes/probes.proto",
        ],
    ];

    for files in runs {
        let mut protoc = protoc();
        let project = Project::new(&[]);
        let output = protoc
            .current_dir(&directory)
            .arg(concat!("--plugin=protoc-gen-gorums=", env!("CARGO_BIN_EXE_protoc-gen-gorums")))
            .args(["-I", "."])
            .arg(format!("--gorums_out={}", project.out_dir().display()))
            .args(files)
            .output()
            .expect(NO_PROTOC);
        assert_success(&output);
        let from_protoc: Vec<_> =
            project.outputs().into_iter().map(|name| (project.output(&name), name)).collect();
        assert_eq!(from_protoc.len(), files.len(), "expected one file per package");

        gorums_gen::configure()
            .out_dir(project.out_dir())
            .emit_rerun_if_changed(false)
            .compile_protos(&files.iter().map(|file| directory.join(file)).collect::<Vec<_>>(), &[&directory])
            .unwrap();
        for (code, name) in from_protoc {
            assert_eq!(without_insertion_point(&code), project.output(&name), "{name}");
        }
    }
}

#[test]
#[ignore = "needs a protoc that supports editions"]
fn plugin_supports_mixed_field_features() {
    let mut protoc = protoc();
    let mixed = "edition = \"2023\"; package mixed;
enum E { option features.enum_type = CLOSED; ONE = 1; }
message M {
  int32 plain = 1 [features.field_presence = IMPLICIT];
  int32 must = 2 [features.field_presence = LEGACY_REQUIRED];
  M inner = 3 [features.message_encoding = DELIMITED];
  int32 maybe = 4 [default = 7];
}";
    let importer = "syntax = \"proto3\"; package test; import \"mixed.proto\"; message T {}";
    let project = Project::new(&[("mixed.proto", mixed), ("test.proto", importer)]);

    let output = run(&mut protoc, &project, &["--gorums_out=out", "mixed.proto", "test.proto"]);
    assert_success(&output);

    let code = project.output("mixed.rs");
    for part in [
        "(int32, tag = \"1\")",
        "(int32, required,",
        "(group, optional,",
        "optional, tag = \"4\", default = \"7\"",
    ] {
        assert!(code.contains(part), "{part} in\n{code}");
    }
}
