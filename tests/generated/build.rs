//! Generates code for this crate's `.proto` files, and for the editions files in `gorums-gen`, both unchanged
//! and converted to proto3.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use gorums_gen::{Builder, configure};

const EDITIONS: &str = "../../gorums-gen/tests/editions";
/// This file has the same package and service as `twin.proto`, so it must be compiled separately.
const ALONE: &str = "other_twin.proto";

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let own = [
        "acme/admin.proto",
        "acme/storage/v1/storage.proto",
        "acme/storage/v1/more.proto",
        "forms/adopted.proto",
        "forms/modern.proto",
        "forms/classic.proto",
        "forms/explicit.proto",
        "forms/mixed.proto",
        "forms/proto2.proto",
        "forms/tail.proto",
        "forms/uploads.proto",
    ];
    compile(Path::new("proto"), &own.map(PathBuf::from), &out.join("own"), |builder| {
        builder
            .mocks_if("all()")
            .codec("adopted.Lease.Grant", "gorums::Prost")
            .grpc_generator(tonic_prost_build::configure().build_transport(false).service_generator())
    })?;

    compile(Path::new("proto"), &["forms/unedited.proto".into()], &out.join("unedited"), |builder| {
        builder
            .quorumcall(".")
            .grpc_generator(tonic_prost_build::configure().build_transport(false).service_generator())
    })?;

    let (alone, files) =
        files(Path::new(EDITIONS))?.into_iter().partition::<Vec<_>, _>(|file| file.ends_with(ALONE));
    compile(Path::new(EDITIONS), &alone, &out.join("alone"), |builder| builder)?;
    compile(Path::new(EDITIONS), &files, &out.join("editions"), |builder| builder)?;

    let proto3 = out.join("proto3");
    for file in &files {
        let target = proto3.join(file);
        fs::create_dir_all(target.parent().unwrap_or(&proto3))?;
        fs::write(target, as_proto3(&fs::read_to_string(Path::new(EDITIONS).join(file))?))?;
    }
    compile(&proto3, &files, &out.join("classic"), |builder| builder.emit_rerun_if_changed(false))?;

    Ok(())
}

/// Compiles `files` into `out`, with a single module tree in `all.rs`.
fn compile(
    from: &Path,
    files: &[PathBuf],
    out: &Path,
    options: impl FnOnce(Builder) -> Builder,
) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(out)?;
    let files: Vec<_> = files.iter().map(|file| from.join(file)).collect();

    // Silence the expected warnings about replies that are never sent and methods that are left to gRPC.
    let builder = options(configure()).out_dir(out).include_file("all.rs").emit_warnings(false);
    Ok(builder.compile_protos(&files, &[from])?)
}

/// Lists the `.proto` files under `root`, except `gorums.proto`.
fn files(root: &Path) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut found = Vec::new();
    let mut directories = vec![root.to_owned()];
    while let Some(next) = directories.pop() {
        for entry in fs::read_dir(next)? {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "proto") {
                found.push(path.strip_prefix(root)?.to_owned());
            }
        }
    }

    found.retain(|file| file != Path::new("gorums.proto"));
    found.sort();
    Ok(found)
}

/// Converts an editions file with implicit presence to the equivalent proto3.
fn as_proto3(source: &str) -> String {
    let lines = source.lines().filter(|line| !line.starts_with("option features."));
    let lines = lines.map(|line| if line.starts_with("edition") { "syntax = \"proto3\";" } else { line });
    lines.collect::<Vec<_>>().join("\n")
}
