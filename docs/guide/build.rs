//! Turns the code blocks in the guide's pages into complete doctests, and generates the services in the
//! guide's `.proto` files.
//!
//! A `<!-- test` comment before a block holds code that the test needs but readers do not. In that comment, a
//! `..` line stands for the block itself.

#[path = "build/first_day.rs"]
mod first_day;
#[path = "build/mutants.rs"]
mod mutants;
#[path = "build/recipes.rs"]
mod recipes;

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    gorums_gen::compile_protos("proto/storage.proto")?;
    gorums_gen::configure()
        .mixed_service("lease.Lease")
        .parallel(".lease.Lease")
        .grpc_generator(tonic_prost_build::configure().service_generator())
        .compile_protos(&["proto/lease.proto"], &["proto"])?;

    println!("cargo::rerun-if-changed=src");
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    for page in fs::read_dir("src")? {
        let page = page?;
        if page.path().extension().is_some_and(|extension| extension == "md") {
            let text = complete(&fs::read_to_string(page.path())?);
            let text = text.ok_or_else(|| {
                format!("{}: a test comment is not followed by a code block", page.path().display())
            })?;
            fs::write(out_dir.join(page.file_name()), text)?;
        }
    }

    mutants::write(&out_dir.join("mutants.rs"))?;
    recipes::write(&out_dir.join("outages"))?;
    first_day::write(&out_dir.join("first_day"))
}

/// Moves the code from each `<!-- test` comment into its block, as lines that rustdoc hides. Returns `None`
/// if a comment is not followed by a Rust block.
fn complete(page: &str) -> Option<String> {
    let mut sections = page.split("<!-- test\n");
    let mut text = sections.next()?.to_owned();

    for section in sections {
        let (hidden, rest) = section.split_once("-->\n")?;
        let (fence, rest) = rest.split_once('\n').filter(|(fence, _)| fence.starts_with("```rust"))?;
        let (block, rest) = rest.split_once("```\n")?;
        let (before, after) = hidden.split_once("..\n").unwrap_or((hidden, ""));

        let hide = |code: &str| code.lines().flat_map(|line| ["# ", line, "\n"]).collect::<String>();
        text.extend([fence, "\n", &hide(before), block, &hide(after), "```\n", rest]);
    }

    Some(text)
}
