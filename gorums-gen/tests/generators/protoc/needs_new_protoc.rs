//! Tests of editions, which need protoc 27 or later.

use super::*;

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
