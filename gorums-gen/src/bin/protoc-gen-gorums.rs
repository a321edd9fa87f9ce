//! `protoc-gen-gorums` reads a `protoc` request from stdin and writes the response to stdout.

use std::env;
use std::fs;
use std::io::{self, IsTerminal, Read, Write};
use std::panic;
use std::path::Path;
use std::process::ExitCode;

use gorums_gen::{GO_FEATURES, PROTO, plugin};

const HELP: &str = "\
Generates Rust code for the services in .proto files. Run it through protoc or buf:

    protoc-gen-gorums --print-proto proto/gorums.proto
    protoc --gorums_out=src/generated -I proto proto/storage.proto
    protoc --gorums_out=src/generated --gorums_opt=include_file=mod.rs,bytes=. -I proto proto/*.proto

Pass all files of a package in one run. With buf, set `strategy: all`.

Options:
    --print-proto [FILE]        write gorums.proto, which defines the method options, to FILE or stdout
    --print-go-features [FILE]  likewise for google/protobuf/go_features.proto, which older versions of protoc lack
    --version                   print the version
    --help                      print this help

Pass parameters with --gorums_opt, separated by commas (a comma within a value is written \\,).
The form --gorums_out=PARAMETERS:DIR also works, but its values cannot contain `::`.
    quorumcall=PATH             make these methods quorum calls, without editing the file; `quorumcall=.` converts all
    rpc=PATH, multicast=PATH, unicast=PATH
                                likewise for the other call types; the most specific path wins, and an option in
                                the file wins over any path
    idempotent=PATH             allow gorums to resend the requests of these methods
    messages=false              generate only the services, as <package>.gorums.rs
    insert_include              generate only the services, and include them in the files of protoc-gen-prost
    flat_output_dir=true|false, default_package_filename=FILE
                                place and name the files as these protoc-gen-prost options do
    client=false, server=false  omit the clients or the servers
    mocks=true                  also generate mocks for unit tests, under #[cfg(test)]
    mocks_if=CONDITION          also generate mocks, under another condition, such as feature = \"mocks\"
    out_dir=DIR                 write to a subdirectory of the output directory
    include_file=FILE           also write a file that includes all others
    method_name=METHOD=NAME     give a method another name in Rust
    service_name=SERVICE=NAME   give a service and its items another name in Rust
    extern_path=.PACKAGE=PATH   use existing Rust types
    bytes=PATH, btree_map=PATH, boxed=PATH
    type_attribute=PATH=ATTRIBUTE, message_attribute=.., enum_attribute=.., field_attribute=..
    enable_type_names=true      implement prost::Name for the messages
    skip_debug=PATH             do not implement Debug for these messages
    file_descriptor_set=true    add a FILE_DESCRIPTOR_SET constant to each package
    grpc_service=PATH           skip this plain gRPC service
    mixed_service=PATH          generate only the methods that an option or a path for this service converts
    codec=PATH=TYPE             encode these methods with another codec
    concurrent=PATH             let handlers of these methods run concurrently
    parallel=PATH               let them run in parallel, each in its own task
    compile_well_known_types=true, disable_comments=PATH
    gorums_path=PATH, prost_path=PATH, prost_types_path=PATH

A PATH with a leading dot matches everything under it: `.`, `.shop`, `.shop.Store`.
Without the dot, it matches the end of a full name: `Store.Get`. METHOD and SERVICE are full names: `shop.Store.Get`.
";

fn main() -> ExitCode {
    let raw_arguments: Vec<_> = env::args_os().skip(1).collect();
    let arguments: Vec<_> = raw_arguments.iter().map(|argument| argument.to_string_lossy()).collect();
    let arguments: Vec<_> = arguments.iter().map(AsRef::as_ref).collect();

    let result = match arguments.as_slice() {
        [] if io::stdin().is_terminal() => Ok(usage("this program is a protoc plugin")),
        [] => run_plugin(),
        ["--print-proto"] => print(PROTO.as_bytes()),
        ["--print-go-features"] => print(GO_FEATURES.as_bytes()),
        // Writing to a named file works in any shell, whereas redirecting with `>` in Windows PowerShell
        // converts the output to UTF-16.
        ["--print-proto", file] if !file.starts_with('-') => write_file(&raw_arguments[1], PROTO),
        ["--print-go-features", file] if !file.starts_with('-') => write_file(&raw_arguments[1], GO_FEATURES),
        ["--version" | "-V"] => print(VERSION.as_bytes()),
        ["--help" | "-h"] => print(HELP.as_bytes()),
        [argument, ..] => Ok(usage(&format!("unknown option `{argument}`"))),
    };

    match result {
        Ok(code) => code,
        Err(error) => {
            report(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

const VERSION: &str = concat!("protoc-gen-gorums ", env!("CARGO_PKG_VERSION"), "\n");

/// Runs the plugin on stdin and stdout. Generation errors are reported in the response, so the process still
/// exits successfully.
fn run_plugin() -> io::Result<ExitCode> {
    // Silence the panic hook, because prost's panics are also reported in the response.
    panic::set_hook(Box::new(|_| {}));

    let mut request = Vec::new();
    io::stdin().lock().read_to_end(&mut request)?;

    let output = plugin::run(&request);
    for warning in &output.warnings {
        report(&format!("warning: {warning}"));
    }
    print(&output.response)
}

fn print(bytes: &[u8]) -> io::Result<ExitCode> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes)?;
    stdout.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn write_file(path: impl AsRef<Path>, text: &str) -> io::Result<ExitCode> {
    let path = path.as_ref();
    match fs::write(path, text) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => Err(io::Error::other(format!("cannot write {}: {error}", path.display()))),
    }
}

fn usage(problem: &str) -> ExitCode {
    report(&format!("{problem}; see protoc-gen-gorums --help"));
    ExitCode::from(2)
}

fn report(text: &str) {
    eprintln!("protoc-gen-gorums: {text}");
}
