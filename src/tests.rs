//! Checks that every public name is in a topic module, because rustdoc omits names that only the glob in
//! `lib.rs` exports. Also checks that the set of topic modules does not change.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use syn::{Attribute, Item, UseTree, Visibility};

/// The documented public names of a module.
#[derive(Default)]
struct Exports {
    items: BTreeSet<String>,
    modules: BTreeSet<String>,
}

impl Exports {
    /// Reads the exports of `directory/module.rs`, ignoring feature gates.
    fn read(folder: &Path, module: &str) -> Self {
        let source = fs::read_to_string(folder.join(module).with_extension("rs")).unwrap();

        let mut exports = Self::default();
        for item in syn::parse_file(&source).unwrap().items {
            let (visibility, attributes, name) = match item {
                Item::Use(item) if is_documented(&item.vis, &item.attrs) => {
                    exports.add_use(folder, "", &item.tree);
                    continue;
                }
                Item::Mod(item) if is_documented(&item.vis, &item.attrs) => {
                    exports.modules.insert(item.ident.to_string());
                    continue;
                }
                Item::Const(item) => (item.vis, item.attrs, item.ident),
                Item::Enum(item) => (item.vis, item.attrs, item.ident),
                Item::Fn(item) => (item.vis, item.attrs, item.sig.ident),
                Item::Static(item) => (item.vis, item.attrs, item.ident),
                Item::Struct(item) => (item.vis, item.attrs, item.ident),
                Item::Trait(item) => (item.vis, item.attrs, item.ident),
                Item::Type(item) => (item.vis, item.attrs, item.ident),
                _ => continue,
            };

            exports.items.extend(is_documented(&visibility, &attributes).then(|| name.to_string()));
        }
        exports
    }

    fn add_use(&mut self, folder: &Path, parent: &str, tree: &UseTree) {
        match tree {
            UseTree::Path(path) => self.add_use(folder, &path.ident.to_string(), &path.tree),
            UseTree::Group(group) => group.items.iter().for_each(|tree| self.add_use(folder, parent, tree)),
            UseTree::Name(name) => _ = self.items.insert(name.ident.to_string()),
            UseTree::Rename(name) => _ = self.items.insert(name.rename.to_string()),
            UseTree::Glob(_) if parent == "gorums_core" => {}
            UseTree::Glob(_) => self.items.extend(Self::read(folder, parent).items),
        }
    }
}

fn is_documented(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    let hides = |attribute: &Attribute| {
        attribute.path().is_ident("doc")
            && attribute.parse_args::<syn::Ident>().is_ok_and(|word| word == "hidden")
    };
    matches!(visibility, Visibility::Public(_)) && !attributes.iter().any(hides)
}

#[test]
fn each_public_name_of_the_runtime_is_in_one_topic() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut runtime = Exports::read(&root.join("gorums-core/src"), "lib");
    let facade = Exports::read(&root.join("src"), "lib");

    for module in &runtime.modules {
        assert!(facade.items.contains(module), "re-export the module `{module}` by name in src/lib.rs");
    }

    // The deprecated names are in `compat`, which is hidden.
    for topic in facade.modules.iter().map(String::as_str).chain(["compat"]) {
        for name in Exports::read(&root.join("src"), topic).items {
            assert!(
                runtime.items.remove(&name),
                "`{topic}::{name}` is in two topics, or not a name of gorums-core"
            );
        }
    }
    assert!(runtime.items.is_empty(), "add {:?} to the module of a topic in src/", runtime.items);
}

/// `use gorums::*` imports every root module, which then shadows a user's crate of the same name.
#[test]
fn the_root_gets_no_new_module() {
    const RELEASED: &str = "call codec codegen compat configuration error interceptor membership method \
        observability quorum server testing tls transport wire";

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut modules = BTreeSet::new();
    for file in ["src/lib.rs", "gorums-core/src/lib.rs"] {
        for item in syn::parse_file(&fs::read_to_string(root.join(file)).unwrap()).unwrap().items {
            if let Item::Mod(item) = item
                && matches!(item.vis, Visibility::Public(_))
            {
                modules.insert(item.ident.to_string());
            }
        }
    }

    // Only this project's benchmarks enable the `bench` module.
    modules.remove("bench");
    let released: BTreeSet<_> = RELEASED.split(' ').map(String::from).collect();
    assert_eq!(modules, released, "put new names into one of the existing modules");
}
