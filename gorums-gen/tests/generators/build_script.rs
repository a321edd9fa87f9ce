//! Tests the inputs that a build script accepts, and what it prints for cargo.

use std::process::Command;
use std::{env, fs, thread};

use gorums_gen::{Builder, configure};

use crate::common::{HEADER, Project};

/// Runs `script` in a child process in the project directory, and returns the values that it prints for
/// `cargo:{key}`.
///
/// The child process reruns the calling test, and exits inside this function.
fn printed(project: impl FnOnce() -> Project, key: &str, script: impl FnOnce()) -> Vec<String> {
    const IS_SCRIPT: &str = "GORUMS_TEST_IS_BUILD_SCRIPT";
    if env::var_os(IS_SCRIPT).is_some() {
        script();
        std::process::exit(0);
    }

    let project = project();
    let output = Command::new(env::current_exe().unwrap())
        .args([thread::current().name().unwrap(), "--exact", "--nocapture"])
        .current_dir(project.path())
        .env(IS_SCRIPT, "1")
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let stdout = String::from_utf8(output.stdout).unwrap();
    let prefix = format!("cargo:{key}=");
    stdout.lines().filter_map(|line| Some(line.split_once(&prefix)?.1.replace('\\', "/"))).collect()
}

fn builder() -> Builder {
    configure().out_dir("out").emit_rerun_if_changed(true)
}

fn shop() -> Project {
    Project::new(&[
        (
            "proto/shop.proto",
            "syntax = \"proto3\"; package shop; import \"gorums.proto\"; import \"admin.proto\";
             message Order { admin.Id id = 1; bytes note = 2; }",
        ),
        ("proto/item.proto", "syntax = \"proto3\"; package shop; message Item {}"),
        ("proto/admin.proto", "syntax = \"proto3\"; package admin; message Id {}"),
    ])
}

#[test]
fn cargo_watches_only_paths_that_exist() {
    let script = || builder().compile_protos(&["shop.proto", "gorums.proto"], &["proto"]).unwrap();
    assert_eq!(printed(shop, "rerun-if-changed", script), ["proto/admin.proto", "proto/shop.proto"]);
}

#[test]
fn include_path_defaults_to_current_directory() {
    let script = || builder().compile_protos(&["proto/item.proto"], &[""; 0]).unwrap();
    assert_eq!(printed(shop, "rerun-if-changed", script), ["proto/item.proto", "./proto/item.proto"]);
}

#[test]
fn file_name_may_be_relative_to_any_include_directory() {
    let script = || builder().compile_protos(&["item.proto"], &[".", "proto"]).unwrap();
    assert_eq!(printed(shop, "rerun-if-changed", script), ["proto/item.proto"]);
}

const FROM_TONIC: &str =
    "pub struct Id {}\npub struct Old {}\npub mod admin_server {\n    use tonic::codegen::*;\n}\n";

#[test]
fn warns_when_overwriting_tonic_services() {
    let warnings = printed(shop, "warning", || {
        fs::write("out/admin.rs", FROM_TONIC).unwrap();
        builder().compile_protos(&["shop.proto"], &["proto"]).unwrap();
    });

    let [warning] = warnings.as_slice() else { panic!("{warnings:?}") };
    assert!(warning.starts_with("out/admin.rs: this call overwrote code from tonic: `admin_server`; "));
    assert!(warning.contains("`grpc_generator`"), "{warning}");
}

#[test]
fn does_not_warn_when_overwriting_earlier_build_output() {
    let warnings = printed(shop, "warning", || {
        let golden = include_str!("../golden/storage.rs");
        fs::write("out/admin.rs", format!("{FROM_TONIC}{golden}")).unwrap();
        fs::write("out/shop.rs", "pub struct Removed {}\npub mod old_server {}\n").unwrap();
        builder().compile_protos(&["shop.proto"], &["proto"]).unwrap();
    });
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn warns_when_second_call_for_same_package_loses_code() {
    let warnings = printed(shop, "warning", || {
        for file in ["admin.proto", "item.proto", "shop.proto"] {
            builder().compile_protos(&[file], &["proto"]).unwrap();
        }
    });
    assert_eq!(
        warnings,
        ["out/shop.rs: this call overwrote code from an earlier gorums_gen call: `Item`; pass all files \
             of the package to one call, or give each call its own `out_dir`"]
    );
}

#[test]
fn warns_about_malformed_message_path() {
    let script = || builder().bytes("shop.Order").compile_protos(&["shop.proto"], &["proto"]).unwrap();
    assert_eq!(
        printed(shop, "warning", script),
        ["bytes: no field matches `shop.Order`, so the setting has no effect; write `.shop.Order`"]
    );
}

#[test]
fn accepts_byte_order_mark_and_latin_1_like_protoc() {
    for syntax in ["syntax = \"proto2\";", "edition = \"2023\";"] {
        let project = Project::new(&[]);
        let label = if syntax.contains("proto2") { "optional" } else { "" };
        let start = format!("\u{feff}{syntax} package test; message M {{ {label} bytes b = 1 [default = \"");
        let source = [start.as_bytes(), b"\xe9\"]; } // caf\xe9\n"].concat();
        fs::write(project.path().join("test.proto"), source).unwrap();

        project.compile(configure()).unwrap();
        let code = project.output("test.rs");
        assert!(code.contains(r#"default = "b\"\\xe9\"""#), "{code}");
    }
}

#[test]
fn resolves_same_imports_as_protoc() {
    let source = HEADER.replace("gorums.proto", "gorums/gorums.proto")
        + "import \"google/protobuf/java_features.proto\"; import \"google/protobuf/cpp_features.proto\";
           message M {} service S { rpc A(M) returns (M) { option (gorums.quorumcall) = true; } }";
    let project = Project::new(&[("test.proto", &source), ("gorums/gorums.proto", gorums_gen::PROTO)]);

    project.compile(configure()).unwrap();
    assert_eq!(project.outputs(), ["test.rs"]);
    assert!(project.output("test.rs").contains("trait SClient"));
}

/// prost generates no variant for an alias.
#[test]
fn default_that_names_an_enum_alias_uses_the_generated_variant() {
    for (syntax, label) in [("syntax = \"proto2\";", "optional"), ("edition = \"2023\";", "")] {
        let source = format!(
            "{syntax} package test;
enum State {{ option allow_alias = true; IDLE = 0; STARTED = 1; RUNNING = 1; }}
message Job {{ message Step {{ {label} State state = 1 [default = RUNNING]; }} }}"
        );
        let project = Project::new(&[("test.proto", &source)]);
        project.compile(configure()).unwrap();

        let code = project.output("test.rs");
        assert!(code.contains("default = \"Started\""), "{code}");
    }
}
