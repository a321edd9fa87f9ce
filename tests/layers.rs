//! The top-level modules of each crate form layers, meaning that their imports have no cycles. The same holds
//! for the modules in each directory under [`LAYERED`].
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The `gorums-core` modules in which every directory must be layered as well.
const LAYERED: [&str; 3] = ["link", "server", "util"];

/// The modules under [`LAYERED`] whose types span several files. The files in one of these directories may
/// import from their parent module, but must still form layers among themselves.
const SPLIT_MODULES: [&str; 8] = [
    "link::calls::entry",
    "link::calls::pending",
    "link::channel",
    "link::dial",
    "link::node",
    "link::queue",
    "link::router",
    "link::uploads",
];

/// The imports under [`LAYERED`] that are allowed to form a cycle, as `(from, to, reason)`.
const ALLOWED_CYCLES: [(&str, &str, &str); 1] = [(
    "server::handler::interceptor::chain",
    "server::handler::interceptor",
    "an `Interceptor` gets the `Next` of the chain, which calls the next `Interceptor`",
)];

/// Maps each module to the modules it imports, each with one file that contains such an import.
type Imports = BTreeMap<String, BTreeMap<String, PathBuf>>;

/// Lists the Rust files under `directory`, excluding tests.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let is_test = |path: &Path| path.file_stem().is_some_and(|name| name == "tests" || name == "models");
    let (subdirectories, files): (Vec<_>, Vec<_>) =
        entries.filter(|path| !is_test(path)).partition(|path| path.is_dir());
    let files = files.into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "rs"));
    files.chain(subdirectories.iter().flat_map(|directory| self::files(directory))).collect()
}

/// Returns the code in `file`, without comments and tests.
fn code(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    let text = text.split("\nmod tests {").next().unwrap();
    text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// Returns the names that follow `crate::`. Ignores `$crate::`, which only takes effect where the macro is
/// used.
fn crate_level_names(code: &str) -> impl Iterator<Item = &str> {
    let paths = code.match_indices("crate::").filter(|(at, _)| !code[..*at].ends_with('$'));
    paths.map(|(at, start)| {
        let name = &code[at + start.len()..];
        name.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap()
    })
}

/// Maps each name that the crate root imports or re-exports to the module that defines it.
fn exports(root: &str) -> BTreeMap<&str, &str> {
    let uses = root.split("use ").skip(1).filter_map(|rest| rest.split(';').next());
    let words =
        |path| str::split(path, |c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    uses.flat_map(|path| {
        let module = words(path).find(|word| !["crate", "self"].contains(word)).unwrap_or_default();
        words(path).map(move |name| (name, module))
    })
    .collect()
}

fn imports(source: &Path) -> Imports {
    let is_root = |file: &Path| {
        file.parent() == Some(source) && ["lib.rs", "main.rs"].iter().any(|root| file.ends_with(root))
    };
    let (roots, files): (Vec<_>, Vec<_>) = files(source).into_iter().partition(|file| is_root(file));
    let roots: String = roots.iter().map(|root| code(root)).collect();
    let exports = exports(&roots);

    let mut imports = Imports::new();
    for file in files {
        let relative = file.strip_prefix(source).unwrap().with_extension("");
        let module = relative.iter().next().unwrap().to_str().unwrap().to_owned();
        let others = imports.entry(module.clone()).or_default();
        for name in crate_level_names(&code(&file)) {
            let other = exports.get(name).copied().unwrap_or(name);
            if other != module {
                others.entry(other.to_owned()).or_insert_with(|| file.clone());
            }
        }
    }
    imports
}

/// Repeatedly removes the modules that import none of the remaining ones. If any modules are left, they
/// contain a cycle.
fn modules_in_cycles(imports: &Imports) -> BTreeSet<&str> {
    let mut remaining: BTreeSet<&str> = imports.keys().map(String::as_str).collect();
    loop {
        let is_leaf =
            |module: &&str| !imports[*module].keys().any(|other| remaining.contains(other.as_str()));
        let leaves: Vec<_> = remaining.iter().copied().filter(is_leaf).collect();
        if leaves.is_empty() {
            return remaining;
        }
        remaining.retain(|module| !leaves.contains(module));
    }
}

/// Finds the `src` directories of all crates.
fn sources(directory: &Path) -> Vec<PathBuf> {
    let subdirectories =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
    let is_ours =
        |path: &PathBuf| !["target", ".git", "fuzz", "tests"].iter().any(|other| path.ends_with(other));
    let (sources, others): (Vec<_>, Vec<_>) =
        subdirectories.filter(is_ours).partition(|path| path.ends_with("src"));
    sources.into_iter().chain(others.iter().flat_map(|directory| self::sources(directory))).collect()
}

fn assert_no_cycle(imports: &Imports) {
    let remaining = modules_in_cycles(imports);
    let edges: Vec<_> = remaining
        .iter()
        .flat_map(|module| imports[*module].iter().map(move |(other, file)| (module, other, file)))
        .filter(|(_, other, _)| remaining.contains(other.as_str()))
        .map(|(module, other, file)| format!("{module} imports {other}, in {}", file.display()))
        .collect();
    assert!(edges.is_empty(), "import cycle:\n{}", edges.join("\n"));
}

/// Returns the crate-local paths in `code`, resolved relative to the crate root. A braced list yields one
/// path per entry.
fn paths(code: &str, module: &str) -> Vec<String> {
    let is_of_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let starts = ["crate::", "self::", "super::"].iter().flat_map(|start| code.match_indices(start));
    let is_start = |before: &str| !before.ends_with(is_of_path) && !before.ends_with("pub(in ");
    let starts = starts.map(|(at, _)| at).filter(|at| is_start(&code[..*at]));

    let mut paths = Vec::new();
    for text in starts.map(|at| &code[at..]) {
        let (path, rest) = text.split_at(text.find(|c| !is_of_path(c)).unwrap());
        let list = rest.strip_prefix('{').map_or("", |rest| rest.split_once('}').unwrap().0);
        for entry in list.trim().trim_end_matches(',').split(',') {
            let mut words: Vec<_> = module.split("::").collect();
            for word in path.split("::").chain(entry.split_whitespace().next()) {
                match word {
                    "crate" => words.clear(),
                    "super" => words.truncate(words.len() - 1),
                    "self" | "" => {}
                    name => words.push(name),
                }
            }
            paths.push(words.join("::"));
        }
    }
    paths
}

/// The file and code of each module in a crate, keyed by module path.
struct Modules(BTreeMap<String, (PathBuf, String)>);

impl Modules {
    fn read(source: &Path) -> Self {
        let name = |file: &Path| {
            let relative = file.strip_prefix(source).unwrap().with_extension("");
            let words: Vec<_> = relative.iter().map(|word| word.to_str().unwrap()).collect();
            if words == ["lib"] { String::new() } else { words.join("::") }
        };
        Self(files(source).into_iter().map(|file| (name(&file), (file.clone(), code(&file)))).collect())
    }

    /// Splits a module's code into its re-exports and everything else.
    fn split(&self, module: &str) -> (String, String) {
        let is_export = |statement: &&str| statement.contains("pub use ") || statement.contains(") use ");
        self.0[module].1.split_inclusive(';').partition(is_export)
    }

    /// Returns the module that defines the item at `path`, following re-exports.
    fn defining_module(&self, path: &str) -> String {
        if self.0.contains_key(path) {
            return path.to_owned();
        }

        let (parent, name) = path.rsplit_once("::").unwrap_or(("", path));
        if !self.0.contains_key(parent) {
            return self.defining_module(parent);
        }

        let exports = paths(&self.split(parent).0, parent);
        let export = exports.iter().find(|export| export.rsplit("::").next() == Some(name));
        export.map_or_else(|| parent.to_owned(), |export| self.defining_module(export))
    }

    /// Returns the modules that `module` imports. A re-export counts only if the module also uses the name
    /// itself.
    fn imported_by(&self, module: &str) -> BTreeSet<String> {
        let (exports, code) = self.split(module);
        let words: BTreeSet<_> = code.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
        let mut used = paths(&exports, module);
        used.retain(|path| words.contains(path.rsplit("::").next().unwrap()));
        used.iter().chain(&paths(&code, module)).map(|path| self.defining_module(path)).collect()
    }
}

/// Returns the layer of `directory` that contains `module`: either the directory's own module, or one of its
/// direct children. Returns `None` if `module` is outside `directory`.
fn part_of(directory: &str, module: &str) -> Option<String> {
    let Some(inner) = module.strip_prefix(directory)?.strip_prefix("::") else {
        return (module == directory).then(|| directory.to_owned());
    };
    Some(format!("{directory}::{}", inner.split("::").next()?))
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let sources = sources(Path::new(env!("CARGO_MANIFEST_DIR")));
    assert!(sources.len() > 8, "{sources:?}");
    for source in sources {
        assert_no_cycle(&imports(&source));
    }
}

#[test]
fn nested_modules_have_no_import_cycles() {
    let modules = Modules::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("gorums-core/src"));
    let is_layered = |module: &&String| LAYERED.iter().any(|top| part_of(top, module).is_some());
    let mut imported: BTreeMap<_, _> = modules
        .0
        .keys()
        .filter(is_layered)
        .map(|module| (module.as_str(), modules.imported_by(module)))
        .collect();

    for (from, to, why) in ALLOWED_CYCLES {
        assert!(imported.get_mut(from).unwrap().remove(to), "remove this from `ALLOWED_CYCLES`: {why}");
    }

    for directory in imported.keys() {
        let mut imports = Imports::new();
        for (module, others) in &imported {
            let Some(part) = part_of(directory, module) else { continue };
            let is_allowed =
                |other: &str| other == part || other == *directory && SPLIT_MODULES.contains(directory);
            let others = others
                .iter()
                .filter_map(|other| part_of(directory, other))
                .filter(|other| !is_allowed(other));
            let file = &modules.0[*module].0;
            imports.entry(part.clone()).or_default().extend(others.map(|other| (other, file.clone())));
        }
        assert_no_cycle(&imports);
    }
}
