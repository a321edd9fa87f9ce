//! Marking methods as parallel, and unrelated items that are also named `parallel`.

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
fn an_option_or_a_setting_makes_a_method_parallel() {
    let project = Project::with_items(SERVICE);
    project.compile(configure().parallel("S.Named")).unwrap();
    assert_eq!(parallel_constants(&project.output("test.rs")), ["MARKED", "NAMED"]);

    let source = format!("{HEADER}{SERVICE}");
    let files = Request::new(&[("test.proto", source.as_str())], &["test.proto"], "parallel=S.Named").files();
    assert_eq!(parallel_constants(&files[0].1), ["MARKED", "NAMED"]);
}

#[test]
fn a_path_that_matches_no_method_is_an_error() {
    let error = Project::with_items(SERVICE).compile(configure().parallel("S")).unwrap_err();
    assert_eq!(error.messages(), ["parallel: no method matches `S`"]);
}

#[test]
fn a_file_may_have_its_own_option_of_that_name() {
    let project = Project::with_items(
        "import \"google/protobuf/descriptor.proto\";
         extend google.protobuf.MethodOptions { bool parallel = 50105; }
         message M { bool parallel = 1; }
         service S { rpc Parallel(M) returns (M) { option (parallel) = true; } }",
    );
    project.compile(configure()).unwrap();

    let code = project.output("test.rs");
    assert!(code.contains("pub const PARALLEL:") && parallel_constants(&code).is_empty(), "{code}");
}
