//! Tests that pass with any protoc.

use super::*;

#[test]
#[ignore = "needs protoc"]
fn protoc_output_matches_builder_output() {
    let mut protoc = protoc();
    let project = Project::new(&[("test.proto", STORAGE)]);
    assert_success(&run(&mut protoc, &project, &["--gorums_out=out", "test.proto"]));
    assert_eq!(project.outputs(), ["storage.rs"]);
    assert_eq!(
        without_insertion_point(&project.output("storage.rs")),
        include_str!("../../golden/storage.rs")
    );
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
    assert_eq!(project.output("storage.rs"), include_str!("../../golden/storage.rs"));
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
