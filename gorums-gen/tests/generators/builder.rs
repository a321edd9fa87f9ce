//! The builder's settings and output files.

use std::fs;

use crate::common::Project;
use gorums_gen::{ErrorKind, configure};
use prost::Message;
use prost_build::{Service, ServiceGenerator};
use prost_types::field_descriptor_proto::Type;

const TWO_PACKAGES: &[(&str, &str)] = &[
    (
        "test.proto",
        "syntax = \"proto3\"; package acme.storage.v1; import \"ids/id.proto\"; import \"gorums.proto\";
         message Entry { ids.Id id = 1; bytes value = 2; map<string, bytes> tags = 3; State state = 4; }
         enum State { NEW = 0; }
         service Storage { rpc Put(Entry) returns (ids.Id) { option (gorums.quorumcall) = true; } }",
    ),
    ("ids/id.proto", "syntax = \"proto3\"; package ids; message Id { uint64 number = 1; }"),
];

#[test]
fn writes_one_file_per_package() {
    let project = Project::new(TWO_PACKAGES);
    project.compile(configure()).unwrap();
    assert_eq!(project.outputs(), ["acme.storage.v1.rs", "ids.rs"]);
    let code = project.output("acme.storage.v1.rs");
    assert!(code.contains("trait Storage:"), "{code}");
    assert!(code.contains("-> ::gorums::codegen::QuorumCall<Entry, super::super::super::ids::Id, __Quorum>"));
}

/// The documentation of `include_proto!` promises this file name.
#[test]
fn keyword_in_package_becomes_raw_identifier_in_file_name() {
    let project = Project::new(&[("test.proto", "syntax = \"proto3\"; package game.match; message M {}")]);
    project.compile(configure()).unwrap();
    assert_eq!(project.outputs(), ["game.r#match.rs"]);
}

/// The documentation of `include_proto!` promises this file name.
#[test]
fn output_file_name_is_snake_case() {
    let project = Project::new(&[("test.proto", "syntax = \"proto3\"; package MyCo.KvStore; message M {}")]);
    project.compile(configure()).unwrap();
    assert_eq!(project.outputs(), ["my_co.kv_store.rs"]);
}

#[test]
fn output_without_package_is_named_after_proto_file() {
    let plain =
        |imports: &str, message: &str| format!("syntax = \"proto3\"; {imports} message {message} {{}}");
    let store = plain("import \"used.proto\";", "User");
    let imported = plain("", "Used");
    let project = Project::new(&[("store.proto", &store), ("used.proto", &imported)]);

    project.compile_files(configure(), &["store.proto"]).unwrap();
    assert_eq!(project.outputs(), ["store.rs"]);
    assert!(project.output("store.rs").contains("struct Used"));
    assert!(project.output("store.rs").contains("struct User"));

    // If a package's output is already named `store.rs`, the code without a package goes to `_.rs` instead.
    let packaged = imported.replace("message", "package store; message");
    let project = Project::new(&[("store.proto", &store), ("used.proto", &packaged)]);
    project.compile_files(configure(), &["store.proto"]).unwrap();
    assert_eq!(project.outputs(), ["_.rs", "store.rs"]);
}

/// A file with a gorums service and two plain gRPC services, all of which share one message.
const WITH_GRPC: &str = "syntax = \"proto3\"; package test; import \"gorums.proto\"; message M {}
service Storage { rpc Read(M) returns (M) { option (gorums.quorumcall) = true; } rpc One(M) returns (M); }
service Uploads { rpc Put(stream M) returns (M); rpc Size(M) returns (M); }
service Admin { rpc Watch(M) returns (stream M); }";

#[test]
fn plain_grpc_services_are_skipped() {
    let project = Project::new(&[("test.proto", WITH_GRPC)]);
    project.compile(configure().grpc_service("test.Admin")).unwrap();
    let code = project.output("test.rs");
    assert!(code.contains("struct M"));
    assert!(code.contains("trait StorageClient"));
    assert!(!code.contains("Uploads"), "{code}");
    assert!(!code.contains("Admin"), "{code}");

    // A package may contain only plain gRPC services.
    let only = "syntax = \"proto3\"; package only; import \"google/protobuf/empty.proto\";
        service Uploads { rpc Put(stream google.protobuf.Empty) returns (google.protobuf.Empty); }";
    Project::new(&[("test.proto", only)]).compile(configure()).unwrap();
}

#[test]
fn plain_grpc_services_are_passed_to_grpc_generator() {
    struct Names;
    impl ServiceGenerator for Names {
        fn generate(&mut self, service: Service, buf: &mut String) {
            buf.extend(["pub struct ", &service.name, "OfTonic;"]);
        }

        fn finalize(&mut self, buf: &mut String) {
            buf.push_str("pub struct EndOfFile;");
        }

        fn finalize_package(&mut self, _: &str, buf: &mut String) {
            buf.push_str("pub struct EndOfPackage;");
        }
    }

    let project = Project::new(&[("test.proto", WITH_GRPC)]);
    project.compile(configure().grpc_service("test.Admin").grpc_generator(Box::new(Names))).unwrap();

    let code = project.output("test.rs");
    for item in ["UploadsOfTonic", "AdminOfTonic", "EndOfFile", "EndOfPackage"] {
        assert_eq!(code.matches(&format!("pub struct {item};")).count(), 1, "{item} in\n{code}");
    }
    assert!(code.contains("trait StorageClient"));
    assert!(!code.contains("StorageOfTonic"));
}

#[test]
fn accepts_go_features() {
    let source = "edition = \"2023\"; package test;
import \"google/protobuf/go_features.proto\";
option features.(pb.go).api_level = API_OPAQUE;
message M { string a = 1; }
enum E { option features.(pb.go).strip_enum_prefix = STRIP_ENUM_PREFIX_STRIP; E_ZERO = 0; }";

    let project = Project::new(&[("test.proto", source)]);
    project.compile(configure()).unwrap();
    assert_eq!(project.outputs(), ["test.rs"]);
}

#[test]
fn message_settings_are_applied() {
    let project = Project::new(TWO_PACKAGES);
    let builder = configure()
        .bytes("Entry.value")
        .bytes("Entry.tags")
        .btree_map(".")
        .extern_path(".ids", "::acme_ids")
        .type_attribute(".", "#[any]")
        .message_attribute("Entry", "#[message]")
        .enum_attribute("State", "#[member]")
        .field_attribute("Entry.value", "#[field]")
        .boxed("Entry.id")
        .prost_path("::my::prost")
        .include_file("all.rs");

    project.compile(builder).unwrap();

    assert_eq!(project.outputs(), ["acme.storage.v1.rs", "all.rs"]);
    let code = project.output("acme.storage.v1.rs");
    let parts = [
        "#[any]\n#[message]",
        "#[field]\n    pub value: ::my::prost::bytes::Bytes",
        "BTreeMap",
        "Box<::acme_ids::Id>",
        "#[any]\n#[member]",
        "QuorumCall<Entry, ::acme_ids::Id, __Quorum>",
    ];
    for part in parts {
        assert!(code.contains(part), "{part} in\n{code}");
    }
    assert!(project.output("all.rs").contains("pub mod v1 {"));
}

#[test]
fn builder_settings_override_prost_config_set_later() {
    let project = Project::new(TWO_PACKAGES);
    let mut config = prost_build::Config::new();
    config.retain_enum_prefix().default_package_filename("root").include_file("base.rs");
    project.compile(configure().include_file("mine.rs").config(config)).unwrap();
    assert_eq!(project.outputs(), ["acme.storage.v1.rs", "ids.rs", "mine.rs"]);
}

#[test]
fn well_known_types_can_be_compiled() {
    let project = Project::with_methods("rpc A(M) returns (google.protobuf.Empty);");
    project.compile(configure().compile_well_known_types(true)).unwrap();
    assert_eq!(project.outputs(), ["google.protobuf.rs", "test.rs"]);
    assert!(project.output("test.rs").contains("Result<\n            super::google::protobuf::Empty,"));
}

#[test]
fn descriptor_sets_keep_the_call_types() {
    let project = Project::with_methods("rpc A(M) returns (M) { option (gorums.quorumcall) = true; }");
    let set = project.path().join("set.bin");
    project.compile(configure().file_descriptor_set_path(&set)).unwrap();
    let code = project.output("test.rs");

    let again = Project::new(&[]);
    configure().out_dir(again.out_dir()).compile_fds(&fs::read(set).unwrap()).unwrap();
    assert_eq!(again.output("test.rs"), code);
    assert!(code.contains("trait SClient"));
}

#[test]
fn rejects_invalid_descriptor_set() {
    let error = configure().compile_fds(b"\xff\xff").expect_err("not a descriptor set");
    assert_eq!(error.kind(), ErrorKind::Proto);
    assert!(error.to_string().starts_with("this is not a descriptor set: "), "{error}");
}

#[test]
fn missing_proto_file_is_an_error() {
    let project = Project::new(&[]);
    let error = project.compile(configure()).expect_err("the file is missing");
    assert_eq!(error.kind(), ErrorKind::Proto);
    assert!(error.to_string().contains("test.proto' is not in any include path"), "{error}");
}

#[test]
fn missing_output_directory_is_an_error() {
    let project = Project::with_methods("");
    fs::remove_dir(project.out_dir()).unwrap();
    let error = project.compile(configure()).expect_err("the output directory is missing");
    assert_eq!(error.kind(), ErrorKind::Output);
    assert!(error.to_string().starts_with("cannot write the generated code: "), "{error}");
}

#[test]
fn compile_protos_requires_out_dir() {
    // `compile_protos` writes to `OUT_DIR`, which cargo sets only for build scripts.
    let project = Project::with_methods("");
    let error = gorums_gen::compile_protos(project.path().join("test.proto")).expect_err("no OUT_DIR");
    assert_eq!(error.to_string(), "cannot write the generated code: OUT_DIR environment variable is not set");
}

/// Gorums for Go writes its `.proto` files in editions syntax.
#[test]
fn supports_edition_with_implicit_presence() {
    let source = "// A comment.
edition = \"2024\";
package test;
option features.field_presence = IMPLICIT;
option features.enforce_naming_style = STYLE_LEGACY;
import \"google/protobuf/timestamp.proto\";
import \"gorums.proto\";
service S { rpc A(M) returns (M) { option (gorums.quorumcall) = true; } }
message M {
  string plain = 1;
  string maybe = 2 [features.field_presence = EXPLICIT];
  google.protobuf.Timestamp time = 3;
  repeated int32 packed = 4;
  repeated int32 expanded = 5 [features.repeated_field_encoding = EXPANDED];
  oneof choice { string left = 6; int32 right = 7; }
}";

    // Go's copy of the options is on the include path, but the built-in copy takes precedence.
    let options = "edition = \"2023\"; package gorums; import \"google/protobuf/descriptor.proto\";
        option features.field_presence = IMPLICIT;
        extend google.protobuf.MethodOptions { bool quorumcall = 50004; }";
    let project = Project::new(&[("test.proto", source), ("gorums.proto", options)]);

    project.compile(configure()).unwrap();
    let code = project.output("test.rs");
    let parts = [
        "    #[prost(string, tag = \"1\")]\n    pub plain: ::prost::alloc::string::String",
        "    #[prost(string, optional, tag = \"2\")]",
        "    #[prost(message, optional, tag = \"3\")]",
        "    #[prost(int32, repeated, tag = \"4\")]",
        "    #[prost(int32, repeated, packed = \"false\", tag = \"5\")]",
        "    #[prost(oneof = \"m::Choice\", tags = \"6, 7\")]",
        "trait SClient",
    ];
    for part in parts {
        assert!(code.contains(part), "{part} in\n{code}");
    }
}

#[test]
fn supports_edition_with_explicit_presence() {
    let source = "edition = \"2023\"; package test;
message M {
  string maybe = 1;
  string must = 2 [features.field_presence = LEGACY_REQUIRED];
  Inner inner = 3;
  repeated int32 packed = 4;
  message Inner { int32 deep = 1; }
}";
    let project = Project::new(&[("test.proto", source)]);

    project.compile(configure()).unwrap();
    let code = project.output("test.rs");
    let parts = [
        "    #[prost(string, optional, tag = \"1\")]",
        "    #[prost(string, required, tag = \"2\")]",
        "    #[prost(message, optional, tag = \"3\")]",
        "    #[prost(int32, repeated, tag = \"4\")]",
        "    #[prost(int32, optional, tag = \"1\")]",
    ];
    for part in parts {
        assert!(code.contains(part), "{part} in\n{code}");
    }
}

#[test]
fn accepts_edition_features_in_aggregate_syntax() {
    let source = "edition = \"2023\"; package test;
option features = { field_presence: IMPLICIT, repeated_field_encoding: EXPANDED };
message M {
  string plain = 1;
  string maybe = 2 [features = { field_presence: EXPLICIT }];
  repeated int32 expanded = 3;
}";
    let project = Project::new(&[("test.proto", source)]);

    project.compile(configure()).unwrap();
    let code = project.output("test.rs");
    let parts = [
        "    #[prost(string, tag = \"1\")]",
        "    #[prost(string, optional, tag = \"2\")]",
        "    #[prost(int32, repeated, packed = \"false\", tag = \"3\")]",
    ];
    for part in parts {
        assert!(code.contains(part), "{part} in\n{code}");
    }
}

#[test]
fn delimited_encoding_does_not_apply_to_map_fields() {
    let source = "edition = \"2023\"; package test; option features.message_encoding = DELIMITED;
message M { map<string, M> inner = 1; }";
    let project = Project::new(&[("test.proto", source)]);
    let set = project.path().join("set.bin");

    project.compile(configure().file_descriptor_set_path(&set)).unwrap();
    assert!(project.output("test.rs").contains("#[prost(map = \"string, message\", tag = \"1\")]"));

    let set = prost_types::FileDescriptorSet::decode(fs::read(set).unwrap().as_slice()).unwrap();
    let file = set.file.iter().find(|file| file.name() == "test.proto").unwrap();
    assert_eq!(file.message_type[0].field[0].r#type(), Type::Message);
}

#[test]
fn rejects_unknown_field_presence() {
    let source = "edition = \"2023\"; message M { string a = 1 [features.field_presence = MAYBE]; }";
    assert_eq!(
        Project::new(&[("test.proto", source)]).mistakes(),
        ["a: the `field_presence = MAYBE` feature is not supported"]
    );
}

#[test]
fn delimited_encoding_in_editions_requires_protoc() {
    let source = "edition = \"2023\"; message M { M m = 1 [features.message_encoding = DELIMITED]; }";
    assert_eq!(
        Project::new(&[("test.proto", source)]).mistakes(),
        ["test.proto: the `message_encoding = DELIMITED` feature of field `m` is only supported in \
             descriptors written by protoc; use `compile_fds` or the plugin"]
    );
}

#[test]
fn last_matching_codec_wins() {
    let project = Project::with_methods("rpc A(M) returns (M); rpc B(M) returns (google.protobuf.Empty);");
    project.compile(configure().codec(".test.S", "Own").codec("S.B", "Zstd<Own>")).unwrap();
    let code = project.output("test.rs");
    let uses = ["custom::<Own, M>", "custom::<Zstd<Own>, M>", "custom::<Zstd<Own>, ()>"];
    assert_eq!(uses.map(|text| code.matches(text).count()), [2, 1, 1], "{code}");

    let error = |path, codec| project.compile(configure().codec(path, codec)).unwrap_err().to_string();
    assert!(error("S.C", "Own").contains("no method matches `S.C`"));
    assert!(error("S.A", "Own; fn f() {}").contains("is not a valid Rust type"));
}
