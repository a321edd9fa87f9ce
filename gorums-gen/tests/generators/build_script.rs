//! The inputs that a build script takes, and what it prints for cargo.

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

    let (text, start) = (String::from_utf8(output.stdout).unwrap(), format!("cargo:{key}="));
    text.lines().filter_map(|line| Some(line.split_once(&start)?.1.replace('\\', "/"))).collect()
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
fn without_an_include_folder_it_is_the_current_one() {
    let script = || builder().compile_protos(&["proto/item.proto"], &[""; 0]).unwrap();
    assert_eq!(printed(shop, "rerun-if-changed", script), ["proto/item.proto", "./proto/item.proto"]);
}

#[test]
fn a_name_may_be_relative_to_a_later_include_folder() {
    let script = || builder().compile_protos(&["item.proto"], &[".", "proto"]).unwrap();
    assert_eq!(printed(shop, "rerun-if-changed", script), ["proto/item.proto"]);
}

const FROM_TONIC: &str =
    "pub struct Id {}\npub struct Old {}\npub mod admin_server {\n    use tonic::codegen::*;\n}\n";

#[test]
fn overwriting_the_services_of_tonic_is_a_warning() {
    let warnings = printed(shop, "warning", || {
        fs::write("out/admin.rs", FROM_TONIC).unwrap();
        builder().compile_protos(&["shop.proto"], &["proto"]).unwrap();
    });

    let [warning] = warnings.as_slice() else { panic!("{warnings:?}") };
    assert!(warning.starts_with("out/admin.rs: this call has overwritten code from tonic: `admin_server`; "));
    assert!(warning.contains("`grpc_generator`"), "{warning}");
}

#[test]
fn overwriting_the_output_of_an_earlier_build_is_no_warning() {
    let warnings = printed(shop, "warning", || {
        let golden = include_str!("../golden/storage.rs");
        fs::write("out/admin.rs", format!("{FROM_TONIC}{golden}")).unwrap();
        fs::write("out/shop.rs", "pub struct Removed {}\npub mod old_server {}\n").unwrap();
        builder().compile_protos(&["shop.proto"], &["proto"]).unwrap();
    });
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn a_second_call_for_the_same_package_is_a_warning_if_it_loses_code() {
    let warnings = printed(shop, "warning", || {
        for file in ["admin.proto", "item.proto", "shop.proto"] {
            builder().compile_protos(&[file], &["proto"]).unwrap();
        }
    });
    assert_eq!(
        warnings,
        [
            "out/shop.rs: this call has overwritten code from an earlier call of gorums_gen: `Item`; pass all files of the \
          package to one call, or give each call its own `out_dir`"
        ]
    );
}

#[test]
fn a_path_of_messages_in_the_wrong_form_is_a_warning() {
    let script = || builder().bytes("shop.Order").compile_protos(&["shop.proto"], &["proto"]).unwrap();
    assert_eq!(
        printed(shop, "warning", script),
        ["bytes: no field matches `shop.Order`, so the setting has no effect; write `.shop.Order`"]
    );
}

#[test]
fn a_byte_order_mark_and_latin_1_are_read_as_by_protoc() {
    for syntax in ["syntax = \"proto2\";", "edition = \"2023\";"] {
        let project = Project::new(&[]);
        let label = if syntax.contains("proto2") { "optional" } else { "" };
        let start = format!("\u{feff}{syntax} package test; message M {{ {label} bytes b = 1 [default = \"");
        fs::write(project.path().join("test.proto"), [start.as_bytes(), b"\xe9\"]; } // caf\xe9\n"].concat())
            .unwrap();

        project.compile(configure()).unwrap();
        let code = project.output("test.rs");
        assert!(code.contains(r#"default = "b\"\\xe9\"""#), "{code}");
    }
}

#[test]
fn imports_that_protoc_finds() {
    let source = HEADER.replace("gorums.proto", "gorums/gorums.proto")
        + "import \"google/protobuf/java_features.proto\"; import \"google/protobuf/cpp_features.proto\";
           message M {} service S { rpc A(M) returns (M) { option (gorums.quorumcall) = true; } }";
    let project = Project::new(&[("test.proto", &source), ("gorums/gorums.proto", gorums_gen::PROTO)]);

    project.compile(configure()).unwrap();
    assert_eq!(project.outputs(), ["test.rs"]);
    assert!(project.output("test.rs").contains("trait SClient"));
}
