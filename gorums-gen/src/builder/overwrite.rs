//! Warns if a build script overwrites code that it just generated, either with tonic or in an earlier gorums
//! call.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use prost_build::Module;

use crate::generate::Descriptors;

thread_local! {
    /// The files written by earlier calls in this build script.
    static WRITTEN: RefCell<BTreeSet<PathBuf>> = const { RefCell::new(BTreeSet::new()) };
}

/// The files that a call is about to write, with their current contents.
#[derive(Debug)]
pub(super) struct EarlierFiles(BTreeMap<PathBuf, String>);

impl EarlierFiles {
    pub(super) fn read(directory: &Path, descriptors: &Descriptors, without_package: &str) -> Self {
        let modules = descriptors.files.iter().map(|file| Module::from_protobuf_package_name(file.package()));
        let paths = modules.map(|module| directory.join(module.to_file_name_or(without_package)));
        Self(paths.map(|path| (path.clone(), fs::read_to_string(path).unwrap_or_default())).collect())
    }

    /// Records that the files were written, and returns a warning for each file that lost items.
    pub(super) fn record_overwrite(self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (path, before) in self.0 {
            let is_second_call = WRITTEN.with_borrow_mut(|written| !written.insert(path.clone()));
            let after = fs::read_to_string(&path).unwrap_or_default();
            let mut lost: Vec<_> = items(&before).difference(&items(&after)).copied().collect();

            let (source, advice) = if is_second_call {
                ("an earlier gorums_gen call", "pass all files of the package to one call")
            } else if is_from_tonic(&before) {
                // Report only lost tonic services. Any other missing item may be a leftover from an earlier
                // build, which the user has since removed from the `.proto` file.
                lost.retain(|item| item.ends_with("_server") || item.ends_with("_client"));
                (
                    "tonic",
                    "pass tonic's files to this call as well, name their services with `grpc_service`, and pass \
                     tonic's generator to `grpc_generator`",
                )
            } else {
                continue;
            };

            if !lost.is_empty() {
                warnings.push(format!(
                    "{}: this call overwrote code from {source}: `{}`; {advice}, or give each call its own \
                     `out_dir`",
                    path.display(),
                    lost.join("`, `"),
                ));
            }
        }
        warnings
    }
}

/// Returns whether tonic alone generated this code. Code that also contains gorums services comes from an
/// earlier build.
fn is_from_tonic(code: &str) -> bool {
    code.contains("tonic::codegen") && !code.contains("::codegen::CallType::")
}

/// Returns the names of the top-level items in formatted code.
fn items(code: &str) -> BTreeSet<&str> {
    let declarations = code.lines().filter_map(|line| {
        ["pub mod ", "pub struct ", "pub enum ", "pub trait "]
            .iter()
            .find_map(|start| line.strip_prefix(start))
    });
    declarations.filter_map(|rest| rest.split([' ', '<', ':', ';']).next()).collect()
}
