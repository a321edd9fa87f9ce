//! The front end for `protoc` and `buf`: `protoc-gen-gorums`.
//!
//! ```text
//! protoc-gen-gorums --print-proto > proto/gorums.proto
//! protoc --gorums_out=src/generated -I proto storage.proto
//! ```
//!
//! Put options before the output folder, as in `--gorums_out=bytes=.,client=false:src/generated`, or into
//! `--gorums_opt`. Separate them with commas; write `\,` for a comma within a value.
//!
//! | option | what it does |
//! |---|---|
//! | `messages=false` | generates only the services, as `<package>.gorums.rs`; include this file where the messages are |
//! | `client=false`, `server=false` | leaves out the clients or the servers |
//! | `mocks=true` | also generates mocks for unit tests, under `#[cfg(test)]`; `mocks_if=feature = "mocks"` sets another condition |
//! | `out_dir=some/folder` | writes to a folder in the output folder |
//! | `include_file=mod.rs` | also writes a file that includes all others as a tree of modules |
//! | `method_name=storage.Storage.All=all_values` | gives a method another name in Rust |
//! | `extern_path=.acme.ids=::acme_ids` | uses existing Rust types |
//! | `bytes=PATH`, `btree_map=PATH`, `boxed=PATH` | sets the types of fields |
//! | `type_attribute=PATH=#[..]` | adds an attribute; also `message_attribute`, `enum_attribute`, `field_attribute` |
//! | `compile_well_known_types=true` | generates Google's well-known types instead of taking prost-types |
//! | `disable_comments=PATH` | leaves comments out |
//! | `grpc_service=PATH` | leaves out a service that is an ordinary gRPC one |
//! | `mixed_service=PATH` | generates only the methods of this service that have an option of `gorums.proto` |
//! | `codec=PATH=TYPE` | encodes these methods with another codec |
//! | `concurrent=PATH` | lets handlers of these methods run concurrently |
//! | `gorums_path=..`, `prost_path=..`, `prost_types_path=..` | names these crates differently |
//!
//! The options correspond to the setters of [`Builder`](crate::Builder), which also explain the paths.
//!
//! Files are named as in a build script: `<package>.rs`, or like the `.proto` file if it has no package.
//! Generate each package in one invocation, because a second one would overwrite its file. With `buf`, use
//! `strategy: all` if the files of a package are in several folders.
//!
//! Options may name services and methods that are in none of the files, and then have no effect: `buf` passes the same
//! options for every folder.

mod parameters;

use std::collections::{BTreeMap, HashSet};

use prost::Message;
use prost::bytes::Bytes;
use prost_build::Module;
use prost_types::compiler::CodeGeneratorResponse;
use prost_types::compiler::code_generator_response::{Feature, File};

use self::parameters::Parameters;
use crate::compat;
use crate::error::{Error, ErrorKind};
use crate::generate::Descriptors;

/// What a request leads to.
#[derive(Debug)]
#[non_exhaustive]
pub struct Output {
    /// The encoded `CodeGeneratorResponse`, which also contains all errors.
    pub response: Vec<u8>,
    /// Warnings for the user. The code was generated all the same.
    pub warnings: Vec<String>,
}

/// Answers an encoded `CodeGeneratorRequest`. It never panics, whatever the bytes are.
pub fn run(request: &[u8]) -> Output {
    let mut response = CodeGeneratorResponse {
        supported_features: Some(Feature::Proto3Optional as u64 | SUPPORTS_EDITIONS),
        ..CodeGeneratorResponse::default()
    };
    let mut warnings = Vec::new();
    match generate(request) {
        Ok(generated) => (response.file, warnings) = generated,
        Err(error) => response.error = Some(error.to_string()),
    }
    let mut response = response.encode_to_vec();
    // Appended, as fields may be: prost-types does not have these two.
    response.extend(Editions { minimum: EDITION_PROTO2, maximum: EDITION_2024 }.encode_to_vec());
    Output { response, warnings }
}

/// `CodeGeneratorRequest` with its files left encoded, as their options would be lost otherwise.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(string, repeated, tag = "1")]
    file_to_generate: Vec<String>,
    #[prost(string, optional, tag = "2")]
    parameter: Option<String>,
    #[prost(bytes = "bytes", repeated, tag = "15")]
    proto_file: Vec<Bytes>,
}

/// The fields of `CodeGeneratorResponse` about editions.
#[derive(Clone, PartialEq, Message)]
struct Editions {
    #[prost(int32, optional, tag = "3")]
    minimum: Option<i32>,
    #[prost(int32, optional, tag = "4")]
    maximum: Option<i32>,
}

const SUPPORTS_EDITIONS: u64 = 2;
const EDITION_PROTO2: Option<i32> = Some(998);
const EDITION_2024: Option<i32> = Some(1001);

fn generate(request: &[u8]) -> Result<(Vec<File>, Vec<String>), Error> {
    let request = Request::decode(request).map_err(|error| {
        Error::new(ErrorKind::Proto, format!("this is not a request from protoc: {error}"))
    })?;
    let parameters = Parameters::parse(request.parameter.as_deref().unwrap_or_default())?;
    let descriptors = Descriptors::decode(request.proto_file)?;
    let wanted: HashSet<_> = request.file_to_generate.into_iter().collect();
    let known: HashSet<_> = descriptors.files.iter().map(|file| file.name().to_owned()).collect();
    if let Some(missing) = wanted.difference(&known).next() {
        return Err(Error::new(ErrorKind::Proto, format!("`{missing}` is not in the request")));
    }
    let wanted = |name: &str| wanted.contains(name);

    let Parameters { builder, messages, out_dir, include_file } = parameters;
    let (mut config, settings) = builder.into_parts();
    let generated = descriptors.services(&mut config, &settings, wanted)?;
    let without_package = descriptors.name_without_package(wanted);
    let modules: BTreeMap<Module, (String, String)> = if messages {
        config.service_generator(generated.appender(None));
        let modules = descriptors.run(&mut config, wanted)?;
        let named = modules.into_iter().map(|(module, code)| {
            let name = module.to_file_name_or(without_package);
            (module, (name, code))
        });
        named.collect()
    } else {
        let services = generated.by_package()?;
        let named = services.into_iter().map(|(package, code)| {
            let module = Module::from_protobuf_package_name(package);
            let name = module.to_file_name_or(without_package);
            let name = format!("{}.gorums.rs", name.strip_suffix(".rs").unwrap_or(&name));
            let code = format!("// This file is @generated by protoc-gen-gorums.\n{code}");
            (module, (name, code))
        });
        named.collect()
    };
    let included = include_file.map(|name| (name, include_tree(&modules)));
    let forward = compat::forward(without_package, if messages { "rs" } else { "gorums.rs" });
    let forward = forward.filter(|_| modules.keys().any(Module::is_empty));
    let files = modules.into_values().chain(included).chain(forward).map(|(name, code)| File {
        name: Some(format!("{out_dir}{name}")),
        content: Some(code),
        ..File::default()
    });
    Ok((files.collect(), generated.warnings))
}

/// A tree of modules that includes each file in the module of its package.
fn include_tree(modules: &BTreeMap<Module, (String, String)>) -> String {
    let mut lines = vec!["// This file is @generated by protoc-gen-gorums.".to_owned()];
    let mut open: Vec<&str> = Vec::new();
    for (module, (file, _)) in modules {
        let parts: Vec<_> = module.parts().collect();
        let common = open.iter().zip(&parts).take_while(|(a, b)| a == b).count();
        close(&mut open, common, &mut lines);
        for part in &parts[common..] {
            lines.push(format!("{}pub mod {part} {{", INDENT.repeat(open.len())));
            open.push(part);
        }
        lines.push(format!("{}include!(\"{file}\");", INDENT.repeat(open.len())));
    }
    close(&mut open, 0, &mut lines);
    lines.push(String::new());
    lines.join("\n")
}

/// Ends modules until so many are open.
fn close(open: &mut Vec<&str>, depth: usize, lines: &mut Vec<String>) {
    while open.len() > depth {
        open.pop();
        lines.push(format!("{}}}", INDENT.repeat(open.len())));
    }
}

const INDENT: &str = "    ";
