//! Settings that take the place of method options.

use gorums_gen::{Builder, ErrorKind, configure};

use crate::common::{HEADER, Project};
use crate::plugin::Request;

/// A service with all four kinds of gRPC method, plus a method without a reply.
const STORE: &str = "service Store {
  rpc Get(M) returns (M);
  rpc Drop(M) returns (google.protobuf.Empty);
  rpc Watch(M) returns (stream M);
  rpc Load(stream M) returns (google.protobuf.Empty);
  rpc Sync(stream M) returns (stream M);
}";

const ALL_CONVERTED: &str =
    "Store.Get=QuorumCall Store.Drop=QuorumCall Store.Watch=StreamingQuorumCall Store.Load=QuorumUpload";

/// Builds a `test.proto` with the given items and a message `M`. The file imports `gorums.proto`, which is
/// slow to parse, only if the items need it.
fn source(items: &str) -> String {
    let header =
        if items.contains("gorums.") { HEADER } else { &HEADER.replace("import \"gorums.proto\";", "") };
    format!("{header}{items} message M {{}}")
}

pub(crate) fn request(items: &str, parameter: &str) -> Request {
    Request::new(&[("test.proto", &source(items))], &["test.proto"], parameter)
}

/// Lists each generated method with its call type, as in `Store.Get=QuorumCall`.
pub(crate) fn call_types_in(code: &str) -> String {
    let constants = code.split("::with_codecs(").skip(1).map(|rest| {
        let (_, rest) = rest.split_once("\"test.").unwrap();
        let (name, rest) = rest.split_once('"').unwrap();
        let (call_type, _) = rest.split_once("CallType::").unwrap().1.split_once(',').unwrap();

        // The runtime has one call type for both kinds of streaming call, but their docs differ.
        let is_for_one_node = code.contains(&format!("`test.{name}`, a streaming rpc."));
        format!("{name}={}", if is_for_one_node { "StreamingRpc" } else { call_type })
    });
    constants.collect::<Vec<_>>().join(" ")
}

/// Runs the plugin, and returns the generated call types and the warnings.
pub(crate) fn generate(items: &str, parameter: &str) -> (String, Vec<String>) {
    let request = request(items, parameter);
    (call_types_in(&request.files()[0].1), request.warnings())
}

#[test]
fn each_setting_generates_the_same_code_as_its_option() {
    type Setter = fn(Builder, &'static str) -> Builder;
    let one_way = ["(M) returns (google.protobuf.Empty)", "(stream M) returns (google.protobuf.Empty)"];
    let two_way = ["(M) returns (M)", "(M) returns (stream M)", "(stream M) returns (M)"];
    let settings: [(_, Setter, _, &[_]); 5] = [
        ("quorumcall", Builder::quorumcall, "(gorums.quorumcall) = true", &two_way),
        ("rpc", Builder::rpc, "(gorums.rpc) = true", &two_way),
        ("multicast", Builder::multicast, "(gorums.multicast) = true", &one_way),
        ("unicast", Builder::unicast, "(gorums.unicast) = true", &one_way[..1]),
        ("idempotent", Builder::idempotent, "idempotency_level = IDEMPOTENT", &two_way[..1]),
    ];

    for (name, set, option, signatures) in settings {
        for signature in signatures {
            let edited = Project::with_methods(&format!("rpc A{signature} {{ option {option}; }}"));
            edited.compile(configure()).unwrap();

            let items = format!("service S {{ rpc A{signature}; }}");
            let unedited = Project::new(&[("test.proto", &source(&items))]);
            unedited.compile(set(configure(), "S.A")).unwrap();
            assert_eq!(unedited.output("test.rs"), edited.output("test.rs"), "{name} on {signature}");

            let plugin = request(&items, &format!("{name}=S.A"));
            assert!(plugin.files()[0].1.starts_with(&edited.output("test.rs")), "{name} on {signature}");
        }
    }
}

#[test]
fn catch_all_path_converts_everything_except_bidirectional_streams() {
    let items = format!("{STORE} service Chat {{ rpc Talk(stream M) returns (stream M); }}");
    let (generated, warnings) = generate(&items, "quorumcall=.");
    assert_eq!(generated, ALL_CONVERTED);
    assert_eq!(
        warnings,
        [
            "test.proto:11:3: test.Chat: `quorumcall` skips the methods with streams in both directions: \
             `Talk`; the service is treated as plain gRPC, so set `grpc_service` to `test.Chat` to silence \
             this warning",
            "test.proto:5:1: test.Store: `quorumcall` skips the methods with streams in both directions: \
             `Sync`; they are treated as plain gRPC, so set `mixed_service` to `test.Store` and `quorumcall` \
             to `.test.Store` (broader paths of any call type do not apply to a mixed service) to silence \
             this warning",
        ]
    );

    let advised = "quorumcall=.,grpc_service=test.Chat,mixed_service=test.Store,quorumcall=.test.Store";
    assert_eq!(generate(&items, advised), (generated, vec![]));
}

#[test]
fn single_method_path_leaves_other_streams_to_grpc() {
    let (generated, warnings) = generate(STORE, "quorumcall=.test.Store.Get");
    assert_eq!(generated, "Store.Get=QuorumCall Store.Drop=Rpc Store.Load=Upload");
    let [warning] = warnings.as_slice() else { panic!("{warnings:?}") };
    assert!(warning.contains("`Watch`, `Sync`; "), "{warning}");
    assert!(warning.contains("the `rpc` or `quorumcall` setting"), "{warning}");

    let (generated, _) = generate(STORE, "quorumcall=.test.Store.Get,rpc=.test.Store.Watch");
    assert!(generated.contains("Store.Watch=StreamingRpc"), "{generated}");
}

#[test]
fn most_specific_path_wins_in_any_order() {
    let paths = [".", ".test", ".test.Store", "Get", "Store.Get", ".test.Store.Get"];
    for pair in paths.windows(2) {
        let broad = format!("quorumcall={}", pair[0]);
        let specific = format!("rpc={}", pair[1]);
        for parameter in [format!("{broad},{specific}"), format!("{specific},{broad}")] {
            assert_eq!(
                generate("service Store { rpc Get(M) returns (M); }", &parameter).0,
                "Store.Get=Rpc",
                "{parameter}"
            );
        }
    }
}

#[test]
fn one_path_cannot_have_two_call_types() {
    let project = Project::with_methods("rpc A(M) returns (M);");
    project.compile(configure().quorumcall("S.A").quorumcall("S.A")).unwrap();

    let error = project.compile(configure().quorumcall(".test.S.A").rpc("test.S.A")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Setting);
    assert!(error.to_string().starts_with("rpc: `quorumcall` also has the path `test.S.A`, "), "{error}");
}

#[test]
fn method_option_overrides_setting() {
    let items = "service S {
      rpc A(M) returns (M) { option (gorums.rpc) = true; }
      rpc B(M) returns (M) { option (gorums.quorumcall) = false; }
      rpc C(M) returns (M) { option (gorums.remotecall) = true; }
      rpc D(M) returns (M) { option (gorums.concurrent) = true; option idempotency_level = IDEMPOTENCY_UNKNOWN; }
    }";

    let parameter = "quorumcall=.,multicast=S.A,idempotent=S.D";
    assert_eq!(generate(items, parameter), ("S.A=Rpc S.B=Rpc S.C=Rpc S.D=QuorumCall".to_owned(), vec![]));
    assert!(!request(items, parameter).files()[0].1.contains(".idempotent()"));
}

#[test]
fn idempotent_setting_alone_does_not_convert_methods() {
    assert_eq!(generate(STORE, "idempotent=.").0, "");
    assert_eq!(generate("service S { rpc A(M) returns (M); }", "idempotent=S.A,mixed_service=S").0, "");
}

#[test]
fn broad_one_way_setting_skips_methods_that_reply_or_stream() {
    let (generated, warnings) = generate(STORE, "multicast=.");
    assert_eq!(generated, "Store.Get=Rpc Store.Drop=Multicast Store.Load=Upload");
    let [warning] = warnings.as_slice() else { panic!("{warnings:?}") };
    for part in
        ["both directions: `Sync`", "replies: `Watch`", "requests: `Load`", "`google.protobuf.Empty`: `Get`"]
    {
        assert!(warning.contains(part), "{part} in {warning}");
    }

    let (generated, _) = generate(STORE, "quorumcall=.,unicast=.test.Store");
    assert_eq!(generated, ALL_CONVERTED.replace("Drop=QuorumCall", "Drop=Unicast"));

    let (generated, warnings) = generate("service S { rpc Watch(M) returns (stream M); }", "unicast=.");
    assert_eq!(generated, "");
    assert_eq!(warnings.len(), 1);
}

#[test]
fn rejects_setting_that_names_incompatible_method() {
    for (parameter, problem) in [
        (
            "quorumcall=.test.Store.Sync",
            "10:3: test.Store.Sync: `quorumcall` cannot apply to a method with streams in both",
        ),
        ("rpc=Store.Sync", "10:3: test.Store.Sync: `rpc` cannot apply to a method with streams in both"),
        (
            "quorumcall=.,multicast=Get",
            "6:3: test.Store.Get: `multicast` cannot apply to a method with a reply other than",
        ),
        (
            "multicast=Store.Watch",
            "8:3: test.Store.Watch: `multicast` cannot apply to a method with a stream of replies",
        ),
        (
            "unicast=Store.Load",
            "9:3: test.Store.Load: `unicast` cannot apply to a method with a stream of requests",
        ),
    ] {
        let error = request(STORE, parameter).error();
        assert!(error.starts_with(&format!("test.proto:{problem}")), "{error}");
        assert_eq!(error.lines().count(), 1, "{error}");
    }
}

#[test]
fn grpc_service_overrides_call_type_settings() {
    assert_eq!(generate(STORE, "quorumcall=.,grpc_service=Store"), (String::new(), vec![]));
    let (generated, warnings) = generate(STORE, "quorumcall=Store.Get,rpc=Store.Sync,grpc_service=.");
    assert_eq!(generated, "");
    assert!(warnings[0].contains("both `grpc_service` and `quorumcall` match it"), "{warnings:?}");
}

#[test]
fn broad_paths_do_not_apply_to_mixed_service() {
    for broad in [".", ".test"] {
        let (generated, warnings) = generate(STORE, &format!("mixed_service=Store,quorumcall={broad}"));
        assert_eq!(generated, "");
        assert!(warnings[0].contains("set `quorumcall` to `.test.Store`"), "{warnings:?}");

        let named = generate(STORE, &format!("mixed_service=Store,quorumcall={broad},rpc=Store.Watch"));
        assert_eq!(named, ("Store.Watch=StreamingRpc".to_owned(), vec![]));
    }

    assert_eq!(generate(STORE, "grpc_service=.,mixed_service=Store,quorumcall=.test.Store").0, ALL_CONVERTED);
}

#[test]
fn paths_that_match_nothing_are_reported() {
    let wrong = configure().quorumcall("A").rpc("B").multicast("C").unicast("D").idempotent("test.Store");
    assert_eq!(
        Project::with_items(&format!("{STORE} message M {{}}")).compile(wrong).unwrap_err().messages(),
        [
            "quorumcall: no method matches `A`",
            "rpc: no method matches `B`",
            "multicast: no method matches `C`",
            "unicast: no method matches `D`",
            "idempotent: no method matches `test.Store`",
        ]
    );

    // The plugin only warns about an unmatched path, and does so even if the run then fails as a result.
    let misspelled = request("service S { rpc A(M) returns (stream M); }", "quorumcall=test.S");
    assert!(misspelled.error().contains("set `rpc` or `quorumcall` to `.test.S.A`"));
    assert_eq!(
        misspelled.warnings(),
        ["quorumcall: no method matches `test.S`, so the setting has no effect; write `.test.S`"]
    );
}
