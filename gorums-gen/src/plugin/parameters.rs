//! Parses the plugin's parameters, which are comma-separated `key=value` pairs.

use std::mem;

use super::layout::Layout;
use crate::builder::{Builder, configure};
use crate::error::{Error, ErrorKind};

/// The parsed plugin parameters.
#[derive(Debug)]
pub(super) struct Parameters {
    pub(super) builder: Builder,
    pub(super) messages: bool,
    pub(super) layout: Layout,
    pub(super) file_descriptor_set: bool,
    /// The output subdirectory, which is either empty or ends with a slash.
    pub(super) out_dir: String,
    pub(super) include_file: Option<String>,
}

impl Parameters {
    /// Parses the parameters, and reports all invalid ones in a single error.
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        let mut parameters = Self {
            builder: configure(),
            messages: true,
            layout: Layout::default(),
            file_descriptor_set: false,
            out_dir: String::new(),
            include_file: None,
        };

        let mut problems = Vec::new();
        for parameter in split(text) {
            // As in other plugins, a key without a value means `true`.
            let (key, value) = parameter.split_once('=').unwrap_or((&parameter, "true"));
            if let Err(problem) = parameters.read(key.trim(), value.trim()) {
                problems.push(format!("parameter `{parameter}`: {problem}"));
            }
        }

        // With `insert_include`, the messages are already in the file that receives the `include!`.
        parameters.messages &= !parameters.layout.insert_include;

        if problems.is_empty() { Ok(parameters) } else { Err(Error::all(ErrorKind::Setting, problems)) }
    }

    fn read(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "messages" => self.messages = flag(value)?,
            "insert_include" => self.layout.insert_include = flag(value)?,
            "flat_output_dir" => self.layout.flat_output_dir = Some(flag(value)?),
            "default_package_filename" => self.layout.default_package_filename = Some(file_name(value)?),
            "file_descriptor_set" => self.file_descriptor_set = flag(value)?,
            "out_dir" => self.out_dir = format!("{}/", relative(value)?),
            "include_file" => self.include_file = Some(file_name(value)?),
            _ => {
                let Some((_, set)) = SETTERS.iter().find(|(name, _)| *name == key) else {
                    let names: Vec<_> = SETTERS.iter().map(|(name, _)| *name).collect();
                    let names = names.join(", ");
                    return Err(format!(
                        "unknown parameter; use one of messages, {names}, out_dir, include_file, \
                         insert_include, flat_output_dir, default_package_filename, file_descriptor_set"
                    ));
                };
                self.builder = set(mem::replace(&mut self.builder, configure()), value)?;
            }
        }
        Ok(())
    }
}

type Setter = fn(Builder, &str) -> Result<Builder, String>;

/// The parameters that map directly to builder setters.
const SETTERS: &[(&str, Setter)] = &[
    ("client", |to, value| Ok(to.build_client(flag(value)?))),
    ("server", |to, value| Ok(to.build_server(flag(value)?))),
    ("mocks", |to, value| Ok(to.mocks(flag(value)?))),
    ("mocks_if", |to, value| Ok(to.mocks_if(value))),
    ("method_name", |to, value| pair(value).map(|(method, name)| to.method_name(method, name))),
    ("service_name", |to, value| pair(value).map(|(service, name)| to.service_name(service, name))),
    ("extern_path", |to, value| pair(value).map(|(path, rust)| to.extern_path(path, rust))),
    ("bytes", |to, value| Ok(to.bytes(value))),
    ("btree_map", |to, value| Ok(to.btree_map(value))),
    ("boxed", |to, value| Ok(to.boxed(value))),
    ("type_attribute", |to, value| pair(value).map(|(path, text)| to.type_attribute(path, text))),
    ("message_attribute", |to, value| pair(value).map(|(path, text)| to.message_attribute(path, text))),
    ("enum_attribute", |to, value| pair(value).map(|(path, text)| to.enum_attribute(path, text))),
    ("field_attribute", |to, value| pair(value).map(|(path, text)| to.field_attribute(path, text))),
    ("compile_well_known_types", |to, value| Ok(to.compile_well_known_types(flag(value)?))),
    ("enable_type_names", |to, value| Ok(to.enable_type_names(flag(value)?))),
    ("skip_debug", |to, value| Ok(to.skip_debug(value))),
    ("disable_comments", |to, value| Ok(to.disable_comments(value))),
    ("grpc_service", |to, value| Ok(to.grpc_service(value))),
    ("mixed_service", |to, value| Ok(to.mixed_service(value))),
    ("codec", |to, value| pair(value).map(|(path, codec)| to.codec(path, codec))),
    ("quorumcall", |to, value| Ok(to.quorumcall(value))),
    ("rpc", |to, value| Ok(to.rpc(value))),
    ("multicast", |to, value| Ok(to.multicast(value))),
    ("unicast", |to, value| Ok(to.unicast(value))),
    ("idempotent", |to, value| Ok(to.idempotent(value))),
    ("concurrent", |to, value| Ok(to.concurrent(value))),
    ("parallel", |to, value| Ok(to.parallel(value))),
    ("gorums_path", |to, value| Ok(to.gorums_path(value))),
    ("prost_path", |to, value| Ok(to.prost_path(value))),
    ("prost_types_path", |to, value| Ok(to.prost_types_path(value))),
];

fn flag(value: &str) -> Result<bool, String> {
    match value {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err("the value must be `true` or `false`".to_owned()),
    }
}

/// Parses a `PATH=VALUE` pair.
fn pair(value: &str) -> Result<(&str, &str), String> {
    let pair = value.split_once('=').filter(|(path, value)| !path.is_empty() && !value.is_empty());
    pair.ok_or_else(|| "the value must be `PATH=VALUE`".to_owned())
}

/// Parses a file name. Directories are not allowed, because generated files include each other by relative
/// paths.
fn file_name(value: &str) -> Result<String, String> {
    if value.contains('/') {
        return Err("the value must be a file name; use `out_dir` to set its directory".to_owned());
    }
    relative(value).map(str::to_owned)
}

/// Parses a path that stays inside the output directory, as `protoc` requires.
fn relative(value: &str) -> Result<&str, String> {
    let value = value.trim_end_matches('/');
    let stays_inside = value.split('/').all(|part| !matches!(part, "" | "." | ".."));
    let is_portable = !value.contains('\\') && !value.contains(':');
    if stays_inside && is_portable {
        Ok(value)
    } else {
        Err("the value must be a path inside the output directory, without `.` or `..`".to_owned())
    }
}

/// Splits the text at commas, treating `\,` as a literal comma.
fn split(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut rest = text.chars().peekable();
    while let Some(char) = rest.next() {
        let end = parts.len() - 1;
        match char {
            '\\' if rest.peek() == Some(&',') => parts[end].extend(rest.next()),
            ',' => parts.push(String::new()),
            _ => parts[end].push(char),
        }
    }

    parts.retain(|part| !part.trim().is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(text: &str) -> String {
        Parameters::parse(text).expect_err("a parameter should be invalid").to_string()
    }

    #[test]
    fn commas_can_be_escaped() {
        assert_eq!(
            split(r"a=b,type_attribute=.=#[derive(Eq\, Hash)],, c"),
            ["a=b", "type_attribute=.=#[derive(Eq, Hash)]", " c"]
        );
        assert_eq!(split(r"a=\b\\,c"), [r"a=\b\,c"]);
        assert_eq!(split(""), [""; 0]);
    }

    #[test]
    fn help_lists_every_setter() {
        let help = include_str!("../bin/protoc-gen-gorums.rs");
        for (name, _) in SETTERS {
            assert!(help.contains(&format!(" {name}=")), "{name}");
        }
    }

    #[test]
    fn key_without_value_means_true() {
        assert!(Parameters::parse("messages").expect("valid").messages);
        assert!(!Parameters::parse(" messages = false ").expect("valid").messages);
    }

    #[test]
    fn reports_all_invalid_parameters() {
        let error = problems("client=maybe,extern_path=.a,colour=red,out_dir=../up,include_file=a/mod.rs");
        let lines: Vec<_> = error.lines().collect();

        assert_eq!(lines[0], "parameter `client=maybe`: the value must be `true` or `false`");
        assert_eq!(lines[1], "parameter `extern_path=.a`: the value must be `PATH=VALUE`");
        let unknown = "parameter `colour=red`: unknown parameter; use one of messages, client, ";
        assert!(lines[2].starts_with(unknown), "{}", lines[2]);
        assert_eq!(
            lines[3],
            "parameter `out_dir=../up`: the value must be a path inside the output directory, without `.` or \
             `..`"
        );
        assert_eq!(
            lines[4],
            "parameter `include_file=a/mod.rs`: the value must be a file name; use `out_dir` to set its \
             directory"
        );
        assert_eq!(lines.len(), 5);
    }

    #[test]
    fn rejects_paths_outside_output_directory() {
        for path in ["", "/", "/a", "a/../b", ".", "a//b", "c:\\a", "a\\b"] {
            assert!(relative(path).is_err(), "{path}");
        }
        assert_eq!(relative("a/b/"), Ok("a/b"));
    }
}
