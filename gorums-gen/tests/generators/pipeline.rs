//! Tests the plugin in combination with `protoc-gen-prost` and related plugins. `.ci/prost-plugins` runs it
//! with the real plugins.

use std::process::Command;

use prost_reflect::DescriptorPool;

use crate::common::without_insertion_point;
use crate::plugin::Request;

const FILES: &[(&str, &str)] = &[
    (
        "shop.proto",
        "syntax = \"proto3\"; package acme.match; import \"gorums.proto\"; import \"id.proto\";
         // Sells.
         service Store { rpc Get(ids.Id) returns (Item) { option (gorums.quorumcall) = true; } }
         message Item {} message Secret {}",
    ),
    ("id.proto", "syntax = \"proto3\"; package ids; message Id {}"),
];

fn request(parameter: &str) -> Request {
    Request::new(FILES, &["shop.proto", "id.proto", "gorums.proto"], parameter)
}

fn names(request: &Request) -> Vec<String> {
    request.files().into_iter().map(|(name, _)| name).collect()
}

#[test]
fn insert_include_adds_services_to_protoc_gen_prost_output() {
    for (parameter, directory) in
        [("insert_include", "acme/r#match/"), ("insert_include,flat_output_dir", "")]
    {
        let files = request(parameter).run().file;
        let [services, insertion] = files.as_slice() else { panic!("{files:?}") };

        assert_eq!(services.name(), format!("{directory}acme.match.gorums.rs"));
        assert!(services.content().contains("trait Store:"));
        assert!(!services.content().contains("struct Item"));

        assert_eq!(insertion.name(), format!("{directory}acme.match.rs"));
        assert_eq!(insertion.insertion_point(), "module");
        assert_eq!(insertion.content(), "include!(\"acme.match.gorums.rs\");\n");
    }
}

#[test]
fn file_without_package_follows_protoc_gen_prost_naming() {
    let files = [("a.proto", "syntax = \"proto3\"; service S {}")];
    let names = |parameter| names(&Request::new(&files, &["a.proto"], parameter));
    assert_eq!(names("insert_include"), ["_.gorums.rs", "_"]);
    assert_eq!(names("insert_include,default_package_filename=root.rs"), ["root.gorums.rs", "root.rs"]);
}

#[test]
fn every_package_gets_insertion_point_when_replacing_protoc_gen_prost() {
    let nested = request("flat_output_dir=false");
    assert_eq!(names(&nested), ["acme/r#match/acme.match.rs", "gorums/gorums.rs", "ids/ids.rs"]);
    assert_eq!(names(&request("flat_output_dir")), ["acme.match.rs", "gorums.rs", "ids.rs"]);
    assert_eq!(names(&request("")), ["acme.r#match.rs", "ids.rs"]);

    for (_, code) in nested.files() {
        assert!(without_insertion_point(&code).ends_with('\n'));
    }

    let (_, tree) = request("flat_output_dir=false,include_file=mod.rs").files().pop().unwrap();
    assert!(tree.contains("include!(\"ids/ids.rs\");"), "{tree}");
}

#[test]
fn applies_enable_type_names_and_skip_debug() {
    let code = |parameter| request(parameter).files().remove(0).1;
    let parts =
        ["impl ::prost::Name for Item", "#[prost(skip_debug)]\npub struct Secret", "#[prost(skip_debug)]"];
    let counts = |code: String| parts.map(|part| code.matches(part).count());
    assert_eq!(counts(code("")), [0, 0, 0]);
    assert_eq!(counts(code("enable_type_names,skip_debug=.acme.match.Secret")), [1, 1, 1]);
}

#[test]
fn package_descriptor_set_is_self_contained() {
    let pools = request("file_descriptor_set").files().into_iter().map(|(_, code)| {
        let (_, numbers) = code.split_once("pub const FILE_DESCRIPTOR_SET: &[u8] = &[").unwrap();
        let bytes = numbers.split("0x").skip(1).map(|number| u8::from_str_radix(&number[..2], 16).unwrap());
        DescriptorPool::decode(bytes.collect::<Vec<_>>().as_slice()).unwrap()
    });
    let [shop, ids] = <[_; 2]>::try_from(pools.collect::<Vec<_>>()).unwrap();

    let store = shop.get_service_by_name("acme.match.Store").unwrap();
    let options = store.methods().next().unwrap().options();
    assert_eq!(options.extensions().next().unwrap().0.full_name(), "gorums.quorumcall");

    let commented = shop.files().filter(|file| file.file_descriptor_proto().source_code_info.is_some());
    assert_eq!(commented.map(|file| file.name().to_owned()).collect::<Vec<_>>(), ["shop.proto"]);

    assert_eq!(ids.files().len(), 1);
}

#[test]
fn help_mentions_gorums_opt() {
    let help = Command::new(env!("CARGO_BIN_EXE_protoc-gen-gorums")).arg("--help").output().unwrap();
    assert!(String::from_utf8(help.stdout).unwrap().contains(" --gorums_opt="));
}
