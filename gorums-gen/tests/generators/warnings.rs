//! Mistakes that the plugin warns about without failing.

use crate::plugin::Request;

const FILES: &[(&str, &str)] = &[
    (
        "shop.proto",
        "syntax = \"proto3\"; package acme.shop; import \"gorums.proto\"; import \"item.proto\"; import \"id.proto\";
         import \"google/protobuf/timestamp.proto\";
         service Store { rpc GetAll(Order) returns (Item) { option (gorums.quorumcall) = true; } }
         message Order { map<string, ids.Id> ids = 1; google.protobuf.Timestamp time = 2; oneof kind { bytes raw = 3; } }",
    ),
    ("item.proto", "syntax = \"proto3\"; package acme.shop; message Item {}"),
    (
        "id.proto",
        "syntax = \"proto3\"; package ids; import \"gorums.proto\"; message Id {}
         service Ids { rpc Next(Id) returns (Id) { option (gorums.rpc) = true; } }",
    ),
];

const SHOP: &[&str] = &["shop.proto", "item.proto"];

fn warnings(wanted: &[&str], parameter: &str) -> Vec<String> {
    Request::new(FILES, wanted, parameter).warnings()
}

#[test]
fn malformed_path_is_ignored_and_warning_suggests_fix() {
    let plain = Request::new(FILES, SHOP, "").files();
    for (setting, wrong, right, value) in [
        ("concurrent", "acme.shop.Store", ".acme.shop.Store", ""),
        ("concurrent", "Store", ".acme.shop.Store", ""),
        ("concurrent", "acme", ".acme", ""),
        ("concurrent", "true", ".", ""),
        ("concurrent", "Store.get_all", ".acme.shop.Store.GetAll", ""),
        ("concurrent", "/acme.shop.Store/GetAll", ".acme.shop.Store.GetAll", ""),
        ("codec", "acme.shop.Store", ".acme.shop.Store", "=Own"),
        ("method_name", ".acme.shop.Store.GetAll", "acme.shop.Store.GetAll", "=fetch"),
        ("service_name", "Store", "acme.shop.Store", "=Shop"),
        ("grpc_service", "acme.shop", ".acme.shop", ""),
        ("mixed_service", ".Store", ".acme.shop.Store", ""),
        ("bytes", "acme.shop.Order", ".acme.shop.Order", ""),
        ("type_attribute", "acme.shop", ".acme.shop", "=#[own]"),
    ] {
        let request = Request::new(FILES, SHOP, &format!("{setting}={wrong}{value}"));
        let [warning] = <[_; 1]>::try_from(request.warnings()).expect(wrong);
        assert!(warning.starts_with(&format!("{setting}: ")), "{warning}");
        assert!(
            warning.ends_with(&format!("`{wrong}`, so the setting has no effect; write `{right}`")),
            "{warning}"
        );
        assert_eq!(request.files(), plain, "{wrong}");
    }

    assert_eq!(
        warnings(SHOP, "concurrent=.acme.shop.Store,bytes=.acme.shop.Order,boxed=Order.kind.raw"),
        [""; 0]
    );
}

#[test]
fn warns_about_unknown_name_in_generated_package() {
    assert_eq!(
        warnings(SHOP, "concurrent=acme.shop.Store.Put"),
        [
            "concurrent: no method matches `acme.shop.Store.Put`, so the setting has no effect; write the full name of a \
          method as in the .proto file"
        ]
    );
}

#[test]
fn does_not_warn_about_names_in_other_packages() {
    let others =
        "concurrent=ids.Ids,concurrent=.acme.shop.admin.Admin,grpc_service=acme.bank.Store,bytes=.other";
    assert_eq!(warnings(SHOP, others), [""; 0]);
}

#[test]
fn warns_about_message_setting_when_no_messages_are_generated() {
    assert_eq!(
        warnings(SHOP, "insert_include,bytes=.,extern_path=.ids=::ids"),
        ["bytes: `.` has no effect, because this run generates no messages; pass it to the plugin that does"]
    );
}

#[test]
fn warns_when_only_part_of_package_is_generated() {
    assert_eq!(
        warnings(&["shop.proto"], ""),
        ["item.proto: this run generates code for the package `acme.shop` but omits this file, so the \
             output is incomplete; pass all files in one run (with buf, set `strategy: all` and omit `--path`)"]
    );

    for complete in ["messages=false", "extern_path=.acme.shop.Item=::items::Item"] {
        assert_eq!(warnings(&["shop.proto"], complete), [""; 0], "{complete}");
    }
}

#[test]
fn warns_when_include_file_lacks_imported_package() {
    for incomplete in
        ["include_file=mod.rs", "include_file=mod.rs,messages=false,extern_path=.ids=crate::ids"]
    {
        let [warning] = <[_; 1]>::try_from(warnings(SHOP, incomplete)).expect(incomplete);
        assert!(warning.contains("does not generate: `ids`; "), "{warning}");
        assert!(warning.contains("`strategy: all`"), "{warning}");
        assert_eq!(warnings(&["shop.proto", "item.proto", "id.proto"], incomplete), [""; 0]);
    }

    assert_eq!(warnings(SHOP, "include_file=mod.rs,extern_path=.ids=::ids"), [""; 0]);

    let well_known = warnings(SHOP, "include_file=mod.rs,extern_path=.ids=::ids,compile_well_known_types");
    assert!(well_known[0].contains("does not generate: `google.protobuf`; "), "{well_known:?}");
}
