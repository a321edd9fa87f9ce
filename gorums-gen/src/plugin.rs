//! The front end for `protoc` and `buf`: `protoc-gen-gorums`.
//!
//! ```text
//! protoc-gen-gorums --print-proto proto/gorums.proto
//! protoc --gorums_out=src/generated -I proto storage.proto
//! ```
//!
//! Pass options as in `--gorums_opt=bytes=.,client=false`. Separate them with commas; write `\,` for a comma
//! within a value. They may also precede the output directory, as in `--gorums_out=bytes=.:src/generated`,
//! but then no value can contain `::`.
//!
//! | option | what it does |
//! |---|---|
//! | `quorumcall=PATH`, `rpc=PATH`, `multicast=PATH`, `unicast=PATH` | [sets the call type](crate#call-types-without-editing-the-file) of these methods; `quorumcall=.` converts all eligible methods |
//! | `idempotent=PATH` | allows gorums to resend requests to these methods |
//! | `messages=false` | generates only the services, as `<package>.gorums.rs`; include this file where the messages are |
//! | `insert_include` | generates only the services, and inserts an `include!` for them into the output of `protoc-gen-prost` |
//! | `flat_output_dir=true`, `flat_output_dir=false`, `default_package_filename=FILE` | places and names the files as `protoc-gen-prost` does with the same option |
//! | `client=false`, `server=false` | omits the clients or the servers |
//! | `mocks=true` | also generates mocks for unit tests, under `#[cfg(test)]`; `mocks_if=feature = "mocks"` sets another condition |
//! | `out_dir=some/folder` | writes to a subdirectory of the output directory |
//! | `include_file=mod.rs` | also writes a file that includes all others as a tree of modules |
//! | `method_name=storage.Storage.All=all_values` | renames a method in Rust |
//! | `service_name=raft.Raft=Consensus` | renames a service and its generated items in Rust |
//! | `extern_path=.acme.ids=::acme_ids` | uses existing Rust types |
//! | `bytes=PATH`, `btree_map=PATH`, `boxed=PATH` | sets the types of fields |
//! | `type_attribute=PATH=#[..]` | adds an attribute; also `message_attribute`, `enum_attribute`, `field_attribute` |
//! | `compile_well_known_types=true` | generates Google's well-known types instead of using prost-types |
//! | `enable_type_names` | implements `prost::Name` for the messages |
//! | `skip_debug=PATH` | does not implement `Debug` for these messages |
//! | `file_descriptor_set` | adds the `FILE_DESCRIPTOR_SET` constant to each package's file, with the descriptors of the package and its imports |
//! | `disable_comments=PATH` | omits comments |
//! | `grpc_service=PATH` | skips a plain gRPC service |
//! | `mixed_service=PATH` | generates only the methods that have a `gorums.proto` option, or a call type whose path names the service or the method |
//! | `codec=PATH=TYPE` | encodes these methods with another codec |
//! | `concurrent=PATH` | lets handlers of these methods run concurrently |
//! | `parallel=PATH` | lets handlers of these methods run in parallel, each in its own task |
//! | `gorums_path=..`, `prost_path=..`, `prost_types_path=..` | overrides the paths to these crates |
//!
//! The options correspond to the setters of [`Builder`](crate::Builder), whose documentation explains the
//! path syntax.
//!
//! Files are named as in a build script: `<package>.rs`, or after the `.proto` file if it has no package.
//! Each ends with the `module` insertion point, which other plugins can use.
//!
//! Generate each package in one run, because a second one would overwrite its file. Use `strategy: all` with
//! `buf`, which otherwise runs once per directory. The plugin warns if the imports show that a run is missing
//! part of a package, or a package that `include_file` needs.
//!
//! It also warns about a path that matches nothing in the packages that it generates. Options may name other
//! packages, because `buf` passes the same options to every run.

mod coverage;
mod descriptor_set;
mod layout;
mod parameters;

use std::collections::{BTreeMap, HashSet};

use prost::Message;
use prost::bytes::Bytes;
use prost_build::Module;
use prost_types::compiler::CodeGeneratorResponse;
use prost_types::compiler::code_generator_response::{Feature, File};

use self::coverage::Coverage;
use self::descriptor_set::DescriptorSets;
use self::layout::{HEADER, Package};
use self::parameters::Parameters;
use crate::error::{Error, ErrorKind};
use crate::generate::Descriptors;
use crate::paths;

/// The result of a plugin run.
#[derive(Debug)]
#[non_exhaustive]
pub struct Output {
    /// The encoded `CodeGeneratorResponse`, which also contains all errors.
    pub response: Vec<u8>,
    /// Warnings for the user. They do not prevent code generation.
    pub warnings: Vec<String>,
}

/// Handles an encoded `CodeGeneratorRequest`. Never panics, regardless of the input.
pub fn run(request: &[u8]) -> Output {
    let mut response = CodeGeneratorResponse {
        supported_features: Some(Feature::Proto3Optional as u64 | SUPPORTS_EDITIONS),
        ..CodeGeneratorResponse::default()
    };

    let mut warnings = Vec::new();
    match generate(request, &mut warnings) {
        Ok(files) => response.file = files,
        Err(error) => response.error = Some(error.to_string()),
    }

    let mut response = response.encode_to_vec();
    // prost-types lacks the edition fields, so append them. Concatenating protobuf messages merges their
    // fields.
    response.extend(Editions { minimum: EDITION_PROTO2, maximum: EDITION_2024 }.encode_to_vec());
    Output { response, warnings }
}

/// A `CodeGeneratorRequest` whose files stay encoded, because decoding them would lose their options.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(string, repeated, tag = "1")]
    file_to_generate: Vec<String>,
    #[prost(string, optional, tag = "2")]
    parameter: Option<String>,
    #[prost(bytes = "bytes", repeated, tag = "15")]
    proto_file: Vec<Bytes>,
}

/// The edition fields of `CodeGeneratorResponse`.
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

fn generate(request: &[u8], warnings: &mut Vec<String>) -> Result<Vec<File>, Error> {
    let request = Request::decode(request).map_err(|error| {
        Error::new(ErrorKind::Proto, format!("the input is not a valid protoc request: {error}"))
    })?;
    let parameters = Parameters::parse(request.parameter.as_deref().unwrap_or_default())?;
    let descriptors = Descriptors::decode(request.proto_file.iter().cloned())?;

    let wanted: HashSet<_> = request.file_to_generate.into_iter().collect();
    let known: HashSet<_> = descriptors.files.iter().map(|file| file.name().to_owned()).collect();
    if let Some(missing) = wanted.difference(&known).next() {
        return Err(Error::new(ErrorKind::Proto, format!("`{missing}` is not in the request")));
    }
    let wanted = |name: &str| wanted.contains(name);

    let Parameters { builder, messages, layout, file_descriptor_set, out_dir, include_file } = parameters;
    let (mut config, settings) = builder.into_parts();
    // Collect these warnings first, because a misspelled path may explain an error below.
    warnings.extend(paths::warnings(&descriptors.pool, &settings, wanted));
    let generated = descriptors.services(&mut config, &settings, wanted)?;

    let mut code: BTreeMap<Module, String> = if messages {
        config.service_generator(generated.appender(None));
        descriptors.run(&mut config, wanted)?
    } else {
        let services = generated.by_package()?.into_iter();
        services.map(|(package, code)| (module_of(package), format!("{HEADER}{code}"))).collect()
    };

    let wanted_files = descriptors.files.iter().filter(|file| wanted(file.name()));
    let names: BTreeMap<_, _> =
        wanted_files.map(|file| (module_of(file.package()), file.package())).collect();
    let descriptor_sets =
        file_descriptor_set.then(|| DescriptorSets::new(&request.proto_file)).transpose()?;

    let mut packages = Vec::new();
    for (module, name) in names {
        // protoc-gen-prost-crate includes a file for every package, even for one without code.
        let empty = (messages && layout.follows_prost()).then(|| HEADER.to_owned());
        let Some(mut code) = code.remove(&module).or(empty) else { continue };
        code.extend(descriptor_sets.as_ref().map(|sets| sets.constant(name)));
        packages.push(Package { module, name, code });
    }

    let mut files =
        layout.files(packages, messages, descriptors.name_without_package(wanted), include_file.as_deref());
    for file in &mut files {
        file.name = Some(format!("{out_dir}{}", file.name()));
    }

    let coverage = Coverage { pool: &descriptors.pool, settings: &settings, wanted: &wanted, messages };
    warnings.extend(generated.warnings);
    warnings.extend(coverage.partial_packages());
    warnings.extend(include_file.and_then(|name| coverage.partial_tree(&name)));
    if !messages {
        warnings.extend(settings.message_paths.iter().map(|(setting, _, path)| {
            format!(
                "{setting}: `{path}` has no effect, because this run generates no messages; pass it to the \
                 plugin that does"
            )
        }));
    }
    Ok(files)
}

fn module_of(package: &str) -> Module {
    Module::from_protobuf_package_name(package)
}
