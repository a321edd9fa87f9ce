//! Helpers shared by the build script and plugin tests.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used, reason = "each test uses only some of the helpers")]

use std::fs;
use std::path::{Path, PathBuf};

use gorums_gen::{Builder, Error};

/// A temporary directory of `.proto` files, with a subdirectory for the generated code.
pub struct Project {
    directory: tempfile::TempDir,
}

impl Project {
    pub fn new(files: &[(&str, &str)]) -> Self {
        let project = Self { directory: tempfile::tempdir().unwrap() };
        fs::create_dir(project.out_dir()).unwrap();

        for (name, source) in files {
            let path = project.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, source).unwrap();
        }
        project
    }

    /// Creates `test.proto` in package `test`, with a service `S` that has the given methods.
    pub fn with_methods(methods: &str) -> Self {
        Self::with_items(&format!("service S {{\n{methods}\n}}\nmessage M {{}}"))
    }

    /// Creates `test.proto` in package `test`, with the given services and messages.
    pub fn with_items(items: &str) -> Self {
        Self::new(&[("test.proto", &format!("{HEADER}{items}"))])
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn out_dir(&self) -> PathBuf {
        self.path().join("out")
    }

    /// Compiles `test.proto`.
    pub fn compile(&self, builder: Builder) -> Result<(), Error> {
        self.compile_files(builder, &["test.proto"])
    }

    pub fn compile_files(&self, builder: Builder, files: &[&str]) -> Result<(), Error> {
        let files: Vec<_> = files.iter().map(|name| self.path().join(name)).collect();
        let builder = builder.out_dir(self.out_dir()).emit_rerun_if_changed(false);
        builder.compile_protos(&files, &[self.path()])
    }

    /// Returns the contents of the output file `name`.
    pub fn output(&self, name: &str) -> String {
        fs::read_to_string(self.out_dir().join(name)).unwrap()
    }

    /// Returns the sorted names of all output files.
    pub fn outputs(&self) -> Vec<String> {
        let entries = fs::read_dir(self.out_dir()).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    /// Compiles `test.proto`, which must fail, and returns the error messages.
    pub fn mistakes(&self) -> Vec<String> {
        let error = self.compile(gorums_gen::configure()).expect_err("the file is invalid");
        error.messages().to_vec()
    }
}

/// The first four lines of a test file. The line numbers in expected errors depend on its length.
pub const HEADER: &str = "syntax = \"proto3\";
package test;
import \"google/protobuf/empty.proto\";
import \"gorums.proto\";
";

/// Strips the insertion point from a plugin's output, which is then identical to a build script's output.
pub fn without_insertion_point(code: &str) -> &str {
    code.strip_suffix("// @@protoc_insertion_point(module)\n")
        .expect("the file ends with the insertion point")
}

/// Compares `actual` with a checked-in golden file. Run `BLESS=1 cargo test` to update the file.
pub fn assert_golden(name: &str, actual: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("BLESS").is_some() {
        fs::write(&path, actual).unwrap();
    }

    let expected = fs::read_to_string(&path).unwrap_or_default().replace("\r\n", "\n");
    assert!(
        expected == actual,
        "{} does not match the generated code; run `BLESS=1 cargo test` and review the diff.\n{actual}",
        path.display()
    );
}
