//! The generators reject method names that would shadow, or be shadowed by, a method of the type they are
//! called on. These tests compare the lists of reserved names with the runtime's source.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use gorums_gen::validate::reserved::{CONFIGURATION, NODE};
use syn::{ImplItem, Item, TraitItem, Type, Visibility};

/// Lists the files under `directory`, recursively.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("the directory is readable");
    let paths = entries.map(|entry| entry.expect("the entry is readable").path());
    let (subdirectories, files): (Vec<_>, Vec<_>) = paths.partition(|path| path.is_dir());
    files.into_iter().chain(subdirectories.iter().flat_map(|directory| self::files(directory))).collect()
}

/// Collects the public methods of the types and traits named in `types`.
fn methods(types: &[&str]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for file in files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("gorums-core/src")) {
        let source = fs::read_to_string(file).expect("the source file is readable");
        // Skip irrelevant files, because parsing all of them would take seconds.
        if !types.iter().any(|name| source.contains(name)) {
            continue;
        }

        for item in syn::parse_file(&source).expect("valid Rust").items {
            collect(&item, types, &mut found);
        }
    }
    found
}

fn collect(item: &Item, types: &[&str], found: &mut BTreeSet<String>) {
    let is_one_of = |name: &syn::Ident| types.iter().any(|known| name == known);
    match item {
        Item::Impl(block) if block.trait_.is_none() => {
            let Type::Path(path) = &*block.self_ty else { return };
            if !path.path.segments.last().is_some_and(|segment| is_one_of(&segment.ident)) {
                return;
            }

            for item in &block.items {
                if let ImplItem::Fn(method) = item
                    && matches!(method.vis, Visibility::Public(_))
                    && method.sig.receiver().is_some()
                {
                    found.insert(method.sig.ident.to_string());
                }
            }
        }
        Item::Trait(block) if is_one_of(&block.ident) => {
            for item in &block.items {
                if let TraitItem::Fn(method) = item
                    && method.sig.receiver().is_some()
                {
                    found.insert(method.sig.ident.to_string());
                }
            }
        }
        _ => {}
    }
}

fn listed(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(ToString::to_string).collect()
}

#[test]
fn reserved_names_match_configuration_methods() {
    assert_eq!(methods(&["Configuration", "QuorumTarget"]), listed(CONFIGURATION));
}

#[test]
fn reserved_names_match_node_methods() {
    assert_eq!(methods(&["Node", "NodeTarget"]), listed(NODE));
}
