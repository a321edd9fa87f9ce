//! Tests that methods can be marked as parallel, and that unrelated items named `parallel` have no effect.

use gorums_gen::configure;

use crate::common::{HEADER, Project};
use crate::plugin::Request;

const SERVICE: &str = "message M {}
service S {
  rpc Marked(M) returns (M) { option (gorums.parallel) = true; }
  rpc Unmarked(M) returns (M) { option (gorums.parallel) = false; }
  rpc Named(stream M) returns (M);
  rpc Concurrent(M) returns (M) { option (gorums.concurrent) = true; }
}";

/// Returns the names of the method constants that are marked parallel.
fn parallel_constants(code: &str) -> Vec<&str> {
    let constants = code.split("pub const ").filter_map(|rest| Some(rest.split_once(';')?.0));
    let parallel = constants.filter(|constant| constant.contains(".parallel()"));
    parallel.map(|constant| constant.split_once(':').unwrap().0).collect()
}

#[test]
fn option_or_setting_makes_method_parallel() {
    let project = Project::with_items(SERVICE);
    project.compile(configure().parallel("S.Named")).unwrap();
    assert_eq!(parallel_constants(&project.output("test.rs")), ["MARKED", "NAMED"]);

    let source = format!("{HEADER}{SERVICE}");
    let files = Request::new(&[("test.proto", source.as_str())], &["test.proto"], "parallel=S.Named").files();
    assert_eq!(parallel_constants(&files[0].1), ["MARKED", "NAMED"]);
}

#[test]
fn rejects_path_that_matches_no_method() {
    let error = Project::with_items(SERVICE).compile(configure().parallel("S")).unwrap_err();
    assert_eq!(error.messages(), ["parallel: no method matches `S`"]);
}

#[test]
fn unrelated_option_named_parallel_is_ignored() {
    let project = Project::with_items(
        "import \"google/protobuf/descriptor.proto\";
         extend google.protobuf.MethodOptions { bool parallel = 50105; }
         message M { bool parallel = 1; }
         service S { rpc Parallel(M) returns (M) { option (parallel) = true; } }",
    );
    project.compile(configure()).unwrap();

    let code = project.output("test.rs");
    assert!(code.contains("pub const PARALLEL:"), "{code}");
    assert!(parallel_constants(&code).is_empty(), "{code}");
}
