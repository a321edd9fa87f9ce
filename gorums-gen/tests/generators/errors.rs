//! Every kind of mistake in a `.proto` file, and the error message for it.

use crate::common::Project;
use gorums_gen::{ErrorKind, configure};

/// Returns the single error for a service `S` with the given methods, which start on line 6.
fn mistake(methods: &str) -> String {
    only(Project::with_methods(methods).mistakes())
}

fn only(mistakes: Vec<String>) -> String {
    let [mistake] = <[String; 1]>::try_from(mistakes).expect("one mistake");
    mistake
}

#[test]
fn rejects_two_call_types() {
    assert_eq!(
        mistake(
            "rpc A(M) returns (M) { option (gorums.multicast) = true; option (gorums.quorumcall) = true; }"
        ),
        "test.proto:6:1: test.S.A: a method can only have one call type, but this one has multicast and \
         quorum call; keep only one of these options; if you cannot edit the file, set `grpc_service` to \
         `test.S` to skip the service"
    );
}

#[test]
fn false_option_counts_as_unset() {
    let project = Project::with_methods(
        "rpc A(M) returns (M) { option (gorums.rpc) = false; option (gorums.quorumcall) = true; }",
    );
    project.compile(configure()).unwrap();
    assert!(project.output("test.rs").contains("trait SClient"));
}

#[test]
fn rejects_client_streaming_unicast() {
    assert_eq!(
        mistake("\n  rpc A(stream M) returns (M) { option (gorums.unicast) = true; }"),
        "test.proto:7:3: test.S.A: a unicast cannot take a stream of requests; \
         use `option (gorums.rpc) = true;` instead, or remove `stream`; \
         if you cannot edit the file, set `grpc_service` to `test.S` to skip the service"
    );
}

/// This follows Gorums for Go, where each multicast is one message in a stream.
#[test]
fn multicast_may_be_declared_as_client_streaming() {
    let plain = "rpc A(M) returns (google.protobuf.Empty) { option (gorums.multicast) = true; }";
    let code = [plain.to_owned(), plain.replace("A(M)", "A(stream M)")].map(|methods| {
        let project = Project::with_methods(&methods);
        project.compile(configure()).unwrap();
        project.output("test.rs")
    });
    assert!(code[0].contains("codegen::Multicast<M>"));
    assert_eq!(code[0], code[1]);

    let unicast = plain.replace("multicast", "unicast").replace("A(M)", "A(stream M)");
    assert!(mistake(&unicast).contains("cannot take a stream"));
}

#[test]
fn rejects_server_streaming_without_suitable_call_type() {
    assert_eq!(
        mistake("rpc A(M) returns (stream M);"),
        "test.proto:6:1: test.S.A: a method that replies with a stream needs a call type; add \
         `option (gorums.rpc) = true;` to call one node, or `option (gorums.quorumcall) = true;` to call \
         all nodes; if you cannot edit the file, set `rpc` or `quorumcall` to `.test.S.A`; if the service is \
         plain gRPC, set `grpc_service` to `test.S` instead"
    );
    assert_eq!(
        mistake("rpc A(M) returns (stream M) { option (gorums.unicast) = true; }"),
        "test.proto:6:1: test.S.A: a unicast cannot reply with a stream; \
         add `option (gorums.quorumcall) = true;`, or remove `stream`; \
         if you cannot edit the file, set `grpc_service` to `test.S` to skip the service"
    );
}

#[test]
fn rejects_clash_with_configuration_method() {
    assert_eq!(
        mistake("rpc Close(M) returns (M) { option (gorums.quorumcall) = true; }"),
        "test.proto:6:1: test.S.Close: `close` would clash with the method `Configuration::close`; \
         rename it, or set `method_name` for `test.S.Close` to rename it in Rust only"
    );
    assert_eq!(
        mistake("rpc node_ids(M) returns (M) { option (gorums.quorumcall) = true; }"),
        "test.proto:6:1: test.S.node_ids: `node_ids` would clash with the method `Configuration::node_ids`; \
         rename it, or set `method_name` for `test.S.node_ids` to rename it in Rust only"
    );
}

#[test]
fn rejects_clash_with_node_method() {
    assert_eq!(
        mistake("rpc Latency(M) returns (M);"),
        "test.proto:6:1: test.S.Latency: `latency` would clash with the method `Node::latency`; \
         rename it, or set `method_name` for `test.S.Latency` to rename it in Rust only"
    );
}

#[test]
fn rejects_clash_with_prelude_method() {
    assert_eq!(
        mistake("rpc Clone(M) returns (M);"),
        "test.proto:6:1: test.S.Clone: `clone` would clash with the method `Node::clone`; \
         rename it, or set `method_name` for `test.S.Clone` to rename it in Rust only"
    );
}

#[test]
fn reserved_names_depend_on_call_type() {
    let project = Project::with_methods(
        "rpc Close(M) returns (M); \
         rpc Latency(M) returns (M) { option (gorums.quorumcall) = true; }",
    );
    project.compile(configure()).unwrap();
}

#[test]
fn method_name_setting_resolves_invalid_names() {
    let project = Project::with_methods(
        "rpc Take(M) returns (M) { option (gorums.quorumcall) = true; } rpc _(M) returns (M); \
         rpc B(M) returns (M);",
    );
    let builder = configure()
        .method_name("test.S.Take", "receive")
        .method_name("test.S._", "r#match")
        .method_name("test.S.B", "__");
    project.compile(builder).unwrap();

    let code = project.output("test.rs");
    assert!(code.contains("fn receive("));
    assert!(code.contains("RECEIVE: "));
    assert!(code.contains("\"test.S.Take\""));

    assert!(code.contains("fn __("));
    assert!(code.contains("const __: "));
    assert!(code.contains("\"test.S.B\""));

    assert!(code.contains("fn r#match("));
    assert!(code.contains("MATCH: "));
    assert!(code.contains("\"test.S._\""));
}

#[test]
fn rejects_method_name_for_unknown_method() {
    let error = Project::with_methods("rpc A(M) returns (M);")
        .compile(configure().method_name("S.A", "a").method_name("test.S.A", "a b"))
        .expect_err("the setting is wrong");
    assert_eq!(error.messages(), ["method_name: there is no method `S.A`"]);
}

#[test]
fn rejects_paths_that_match_nothing() {
    let right = configure().concurrent("S.A").concurrent(".test").grpc_service("test.S");
    let project = Project::with_methods("rpc A(M) returns (M);");
    project.compile(right).unwrap();

    let wrong = configure().concurrent("test.S.B").concurrent("S").grpc_service("test.S.A").grpc_service("T");
    let error = project.compile(wrong).expect_err("the settings are wrong");
    assert_eq!(error.kind(), ErrorKind::Setting);
    assert_eq!(
        error.messages(),
        [
            "concurrent: no method matches `test.S.B`",
            "concurrent: no method matches `S`",
            "grpc_service: no service matches `test.S.A`",
            "grpc_service: no service matches `T`",
        ]
    );

    Project::with_methods("").compile(configure().concurrent(".")).unwrap();
}

#[test]
fn rejects_keyword_as_method_name() {
    let error = Project::with_methods("rpc A(M) returns (M);")
        .compile(configure().method_name("test.S.A", "fn"))
        .expect_err("the setting is wrong");
    assert_eq!(
        error.to_string(),
        "test.proto:6:1: test.S.A: its name in Rust would be `fn`, which is not a valid identifier; rename \
         it, or set `method_name` for `test.S.A` to rename it in Rust only"
    );
}

#[test]
fn rejects_methods_with_same_rust_name() {
    assert_eq!(
        mistake("rpc ReadQC(M) returns (M);\nrpc read_qc(M) returns (M);"),
        "test.proto:7:1: test.S.read_qc: `ReadQC` and `read_qc` would both become `READ_QC` in Rust; \
         rename it, or set `method_name` for `test.S.read_qc` to rename it in Rust only"
    );
}

#[test]
fn rejects_method_with_empty_rust_name() {
    assert_eq!(
        mistake("rpc __(M) returns (M);"),
        "test.proto:6:1: test.S.__: its name in Rust would be ``, which is not a valid identifier; rename \
         it, or set `method_name` for `test.S.__` to rename it in Rust only"
    );
}

#[test]
fn rejects_service_with_empty_rust_name() {
    assert_eq!(
        only(Project::with_items("service _ {}").mistakes()),
        "test.proto:5:1: test._: its name in Rust would be ``, which is not a valid identifier; rename it, \
         or set `service_name` for `test._` to rename it in Rust only"
    );
}

#[test]
fn rejects_message_that_clashes_with_generated_item() {
    let project = Project::with_items(
        "service Storage { rpc Read(M) returns (M); }
         message M {}
         message StorageServer {}
         message StorageClient {}
         message StorageNodeClient {}
         enum StorageMethods { ZERO = 0; }",
    );
    let clash = |item: &str, kind: &str| {
        format!(
            "test.proto:5:1: test.Storage: the generated item `{item}` would clash with the {kind} \
             `test.{item}`; rename one of the two, \
             or set `service_name` for `test.Storage` to rename it in Rust only"
        )
    };

    // The service has no quorum call, so `StorageClient` is not generated.
    assert_eq!(
        project.mistakes(),
        [
            clash("StorageMethods", "enum"),
            clash("StorageNodeClient", "message"),
            clash("StorageServer", "message"),
        ]
    );
}

#[test]
fn rejects_message_that_clashes_with_mock() {
    let project = Project::with_items("service S { rpc A(M) returns (M); } message M {} message SMock {}");
    project.compile(configure()).unwrap();

    let error = project.compile(configure().mocks(true)).expect_err("the names clash");
    assert_eq!(
        error.to_string(),
        "test.proto:5:1: test.S: the generated item `SMock` would clash with the message `test.SMock`; \
         rename one of the two, or set `service_name` for `test.S` to rename it in Rust only"
    );
}

#[test]
fn rejects_message_that_clashes_with_service_trait() {
    let project = Project::new(&[
        ("test.proto", "syntax = \"proto3\"; package p; import \"other.proto\"; service storage {}"),
        ("other.proto", "syntax = \"proto3\"; package p; message Storage {}"),
    ]);
    assert_eq!(
        only(project.mistakes()),
        "test.proto:1:53: p.storage: the generated item `Storage` would clash with the message \
         `p.Storage`; rename one of the two, \
         or set `service_name` for `p.storage` to rename it in Rust only"
    );
}

#[test]
fn rejects_services_whose_generated_items_clash() {
    let items = "service Storage { rpc Read(M) returns (M); } message M {}
service StorageNode { rpc Read(M) returns (M) { option (gorums.quorumcall) = true; } }";
    assert_eq!(
        only(Project::with_items(items).mistakes()),
        "test.proto:6:1: test.StorageNode: the generated item `StorageNodeClient` would clash with an item \
         generated for the `test.Storage` service; rename one of the two, or set `service_name` for \
         `test.StorageNode` to rename it in Rust only"
    );
}

#[test]
fn rejects_service_named_like_type_parameter() {
    assert_eq!(
        only(Project::with_items("service T {}").mistakes()),
        "test.proto:5:1: test.T: the name `T` is reserved by the generated code; rename the service, \
         or set `service_name` for `test.T` to rename it in Rust only"
    );
}

#[test]
fn service_name_setting_resolves_clashes_and_keeps_wire_name() {
    let call = "{ rpc Get(M) returns (M) { option (gorums.quorumcall) = true; } }";
    for (others, service) in
        [("message RaftServer {}", "Raft"), (&format!("service Data {call}"), "DataNode"), ("", "T")]
    {
        let project = Project::with_items(&format!("message M {{}} {others} service {service} {call}"));
        assert!(only(project.mistakes()).contains(&format!("set `service_name` for `test.{service}` ")));

        project.compile(configure().service_name(format!("test.{service}"), "Other")).unwrap();
        let code = project.output("test.rs");
        for part in
            ["trait Other:", "struct OtherServer<", "trait OtherClient<", &format!("\"test.{service}.Get\"")]
        {
            assert!(code.contains(part), "{part} in\n{code}");
        }
    }

    let error = Project::with_methods("").compile(configure().service_name("S", "Other")).unwrap_err();
    assert_eq!(error.messages(), ["service_name: there is no service `S`"]);
}

#[test]
fn reports_all_errors_together() {
    let project = Project::with_methods(
        "rpc Take(stream M) returns (stream M) { option (gorums.quorumcall) = true; }
         rpc B(M) returns (stream M) { option (gorums.multicast) = true; }
         rpc b(M) returns (M) { option (gorums.unicast) = true; option (gorums.rpc) = true; }",
    );
    assert_eq!(project.mistakes().len(), 5);
    assert_eq!(project.outputs(), [""; 0], "nothing is written");
}

#[test]
fn debug_output_lists_all_errors() {
    let error = Project::with_methods("rpc A(M) returns (stream M);\nrpc Latency(M) returns (M);")
        .compile(configure())
        .expect_err("the file is invalid");
    assert_eq!(error.kind(), ErrorKind::Service);
    assert_eq!(format!("{error:?}"), error.messages().join("\n"));
}

#[test]
fn syntax_error_includes_location() {
    let mistake = only(Project::with_items("service {").mistakes());
    assert!(mistake.contains("test.proto:5:9: expected an identifier"), "{mistake}");
}

#[test]
fn unknown_type_error_includes_location() {
    let mistake = mistake("rpc A(Missing) returns (M);");
    assert!(mistake.contains("test.proto:6:7: name 'Missing' is not defined"), "{mistake}");
}

#[test]
fn rejects_wrong_import_path_for_options() {
    let source = "syntax = \"proto3\"; import \"gorums/gorums.proto\";";
    assert_eq!(
        only(Project::new(&[("test.proto", source)]).mistakes()),
        "the gorums options must be imported as \"gorums.proto\""
    );
}

#[test]
fn rejects_attribute_that_is_not_valid_rust() {
    let error = Project::with_methods("")
        .compile(configure().type_attribute(".", "#[derive("))
        .expect_err("the attribute is wrong");
    assert_eq!(error.kind(), ErrorKind::Messages);
    assert!(
        error.to_string().starts_with("the code generated for package `test` is not valid Rust: "),
        "{error}"
    );
}

#[test]
fn rejects_extern_path_that_is_not_valid_rust() {
    let error = Project::with_methods("rpc A(M) returns (M);")
        .compile(configure().extern_path(".test.M", "a b"))
        .expect_err("the path is wrong");
    assert_eq!(
        error.messages(),
        ["test.proto:6:1: test.S.A: `a b` is not a valid Rust type; check the extern paths"; 2]
    );
}

#[test]
fn forwards_prost_errors() {
    let error = Project::with_methods("")
        .compile(configure().extern_path("test.M", "::m"))
        .expect_err("the path is wrong");
    assert_eq!(
        error.to_string(),
        "Protobuf paths must be fully qualified (begin with a leading '.'): test.M"
    );
}
