//! Tests for name clashes that arise only when a setting changes a method's call type.

use gorums_gen::configure;
use proptest::prelude::*;
use proptest::sample::subsequence;

use crate::call_types::{call_types_in, generate, request};
use crate::common::{HEADER, Project};

/// Runs the plugin with `quorumcall=.`, and returns the call types and the single warning.
fn convert(items: &str) -> (String, String) {
    let (generated, warnings) = generate(items, "quorumcall=.");
    let [warning] = <[_; 1]>::try_from(warnings).expect("one warning");
    (generated, warning)
}

#[test]
fn clashing_method_stays_rpc_or_is_skipped() {
    let items = "service S {
      rpc Close(M) returns (M); rpc Clone(M) returns (M); rpc State(M) returns (M); rpc Take(M) returns (stream M);
      rpc ReadQC(M) returns (M); rpc read_qc(M) returns (M); rpc __(M) returns (M);
    }";

    let (generated, warning) = convert(items);
    assert_eq!(generated, "S.Close=Rpc S.State=QuorumCall S.Take=StreamingRpc S.ReadQC=QuorumCall");

    let close = "`Close` stays an rpc, because `close` would clash with the method `Configuration::close`; ";
    assert!(warning.contains(close), "{warning}");
    assert!(warning.contains("`Clone` is treated as plain gRPC, because "), "{warning}");
    for method in ["Close", "Clone", "Take", "read_qc", "__"] {
        assert!(
            warning.contains(&format!("set `method_name` for `test.S.{method}` ")),
            "{method} in {warning}"
        );
    }

    let (renamed, _) =
        generate(items, "quorumcall=.,method_name=test.S.Close=shut,method_name=test.S.Clone=copy");
    assert!(renamed.starts_with("S.Close=QuorumCall S.Clone=QuorumCall "), "{renamed}");
}

#[test]
fn clashing_method_in_mixed_service_is_left_to_grpc() {
    let items = "service S { rpc Close(M) returns (M); rpc Get(M) returns (M); }";
    let (generated, warnings) = generate(items, "mixed_service=S,quorumcall=.test.S");
    assert_eq!(generated, "S.Get=QuorumCall");
    assert!(warnings[0].contains("`Close` is treated as plain gRPC"), "{warnings:?}");
}

#[test]
fn clashing_service_keeps_rpcs_or_is_skipped() {
    let get = "{ rpc Get(M) returns (M); }";
    for (items, clashing, expected) in [
        (format!("service S {get} message SClient {{}}"), "S", "S.Get=Rpc"),
        (format!("service S {get} message SServer {{}}"), "S", ""),
        (format!("service T {get}"), "T", ""),
        (format!("service _ {get}"), "_", ""),
        (
            format!("service Data {get} service DataNode {get}"),
            "DataNode",
            "Data.Get=QuorumCall DataNode.Get=Rpc",
        ),
        (
            format!("service DataNode {get} service Data {get}"),
            "DataNode",
            "DataNode.Get=Rpc Data.Get=QuorumCall",
        ),
        // Only the second service would be generated without a setting, so it takes priority over the first.
        (
            format!("service S {{ rpc Load(stream M) returns (M); }} service SServer {get}"),
            "S",
            "SServer.Get=QuorumCall",
        ),
    ] {
        let (generated, warning) = convert(&items);
        assert_eq!(generated, expected, "{items}");
        assert!(warning.contains(&format!("set `service_name` for `test.{clashing}` ")), "{warning}");

        let (renamed, warnings) =
            generate(&items, &format!("quorumcall=.,service_name=test.{clashing}=Other"));
        assert!(!renamed.contains("=Rpc"), "{renamed}");
        assert!(renamed.contains(&format!("{clashing}.")), "{renamed}");
        assert_eq!(warnings, [""; 0]);
    }
}

#[test]
fn annotated_methods_take_priority_and_are_still_checked() {
    let marked = "(M) returns (M) { option (gorums.rpc) = true; }";
    let (generated, _) = convert(&format!("service S {{ rpc GetAll(M) returns (M); rpc get_all{marked} }}"));
    assert_eq!(generated, "S.get_all=Rpc");

    let (generated, _) =
        convert(&format!("service S {{ rpc A(M) returns (M); rpc B{marked} }} message SClient {{}}"));
    assert_eq!(generated, "S.A=Rpc S.B=Rpc");

    let error = request(&format!("service S {{ rpc Clone{marked} }}"), "quorumcall=.").error();
    assert!(error.contains("`clone` would clash"), "{error}");
}

#[test]
fn rejects_invalid_name_in_rename_setting() {
    for (parameter, name) in [("method_name=test.S.A=fn", "fn"), ("service_name=test.S=a b", "a b")] {
        let error =
            request("service S { rpc A(M) returns (M); }", &format!("quorumcall=.,{parameter}")).error();
        assert!(error.contains(&format!("`{name}`, which is not a valid identifier")), "{error}");
    }
}

#[test]
fn imported_service_does_not_fail_or_displace_local_service() {
    let own = format!("{HEADER}import \"other.proto\"; service S {{ rpc Own(M) returns (M); }}");
    let other = format!(
        "{HEADER}message M {{}} service SServer {{ rpc Get(M) returns (M); }}
         service Log {{ rpc Get(M) returns (M); rpc Clone(M) returns (M); rpc Sync(stream M) returns (stream M); }}"
    );
    let project = Project::new(&[("test.proto", &own), ("other.proto", &other)]);

    project.compile(configure().quorumcall(".")).unwrap();
    assert_eq!(call_types_in(&project.output("test.rs")), "Log.Get=QuorumCall S.Own=QuorumCall");

    project.compile(configure().quorumcall("Log.Get").rpc("Log.Sync")).unwrap();
    assert_eq!(call_types_in(&project.output("test.rs")), "Log.Get=QuorumCall S.Own=Rpc");
}

/// Generates the items of a valid file without options, using names that tend to clash.
fn clashing_items() -> impl Strategy<Value = String> {
    let method = (any::<[bool; 2]>(), prop::sample::select(&["M", "google.protobuf.Empty"][..]));
    let names = subsequence(&["Get", "get", "Close", "Clone", "State", "Stats", "_"][..], 0..3);
    let methods = (names, prop::array::uniform2(method)).prop_map(|(names, shapes)| {
        let methods = names.iter().zip(shapes).map(|(name, (streams, reply))| {
            let [requests, replies] = streams.map(|is_stream| if is_stream { "stream " } else { "" });
            format!("rpc {name}({requests}M) returns ({replies}{reply});")
        });
        methods.collect::<Vec<_>>().concat()
    });

    let names =
        subsequence(&["A", "a", "ANode", "AClient", "ANodeClient", "AServer", "T"][..], 1..4).prop_shuffle();
    (names, prop::array::uniform3(prop::option::weighted(0.7, methods))).prop_map(|(names, bodies)| {
        let items = names.iter().zip(bodies).map(|(name, methods)| match methods {
            Some(methods) => format!("service {name} {{ {methods} }}\n"),
            None => format!("message {name} {{}}\n"),
        });
        items.collect::<Vec<_>>().concat()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn catch_all_path_never_fails_or_drops_methods(
        items in clashing_items(),
        setting in prop::sample::select(&["quorumcall", "rpc", "multicast", "unicast"][..]),
    ) {
        let converted = call_types_in(&request(&items, &format!("{setting}=.")).files()[0].1);
        let plain = request(&items, "").run().file;
        let plain = plain.first().map_or_default(|file| call_types_in(file.content()));
        for (method, _) in plain.split(' ').filter_map(|entry| entry.split_once('=')) {
            assert!(converted.contains(&format!("{method}=")), "{method} in {converted}");
        }
    }
}
