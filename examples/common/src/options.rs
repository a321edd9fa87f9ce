//! Parses a program's options from its command line, the environment and a configuration file.

use std::any::TypeId;
use std::env;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command, Parser, value_parser};
use toml::de::{DeTable, DeValue};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Parses the options of this process. If they are invalid, prints a message and exits with code 2.
///
/// If an option `--some-name` is not on the command line, it is read from the `PREFIX_SOME_NAME` environment
/// variable, or else from the TOML file given by `--config`. The file lists options by their long names, and
/// a subcommand's options go in a table named after the subcommand:
///
/// ```toml
/// nodes = ["1=10.0.0.1:7000", "2=10.0.0.2:7000"]
/// [serve]
/// id = 1
/// ```
///
/// Paths in the file may begin with `~`. The nodes in `--nodes` may be separated by commas, spaces or
/// newlines, wherever the option is set.
pub fn parse<T: Parser>(prefix: &str) -> T {
    T::from_arg_matches(&read_options(T::command(), prefix)).unwrap_or_else(|error| error.exit())
}

fn read_options(command: Command, prefix: &str) -> ArgMatches {
    let command = with_environment(command, prefix).arg(
        Arg::new("config")
            .long("config")
            .env(format!("{prefix}_CONFIG"))
            .hide_env(true)
            .global(true)
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .help("Read options from this TOML file; the command line and the environment override it"),
    );

    let line = normalize_command_line(&command, env::args_os());
    let nodes = env::var(format!("{prefix}_NODES")).ok();
    let command = with_nodes(command, nodes.as_deref());

    // This first pass only looks for `--config`. It ignores errors, because required options may be in the
    // file.
    let matches = command.clone().ignore_errors(true).get_matches_from(&line);
    let command = match matches.get_one::<PathBuf>("config") {
        None => command,
        Some(path) => {
            let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
            match text.and_then(|text| with_text(command.clone(), &text)) {
                Ok(command) => with_nodes(command, nodes.as_deref()),
                Err(reason) => fail(command, format!("{}: {reason}", path.display())),
            }
        }
    };
    command.get_matches_from(line)
}

fn fail(mut command: Command, message: String) -> ! {
    command.error(ErrorKind::InvalidValue, message).exit()
}

/// Lets each visible long option be set through an environment variable.
fn with_environment(command: Command, prefix: &str) -> Command {
    let command = command.mut_args(|arg| match arg.get_long() {
        Some(name) if !arg.is_hide_set() => {
            let name = format!("{prefix}_{}", name.to_uppercase().replace('-', "_"));
            arg.env(name).hide_env(true)
        }
        _ => arg,
    });
    command.mut_subcommands(|command| with_environment(command, prefix))
}

fn is_node_list(arg: &Arg) -> bool {
    arg.get_long() == Some("nodes")
}

/// Separates the nodes in a list with exactly one comma, which is the delimiter that clap expects.
fn normalize_nodes(list: &str) -> String {
    let list = list.split('=').map(str::trim).collect::<Vec<_>>().join("=");
    let nodes = list.split(|c: char| c == ',' || c == BYTE_ORDER_MARK || c.is_whitespace());
    nodes.filter(|node| !node.is_empty()).collect::<Vec<_>>().join(",")
}

/// Normalizes every node list on a command line.
fn normalize_command_line(command: &Command, line: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut flags = Vec::new();
    for arg in command.get_arguments().filter(|arg| is_node_list(arg)) {
        let names = arg.get_all_aliases().into_iter().flatten().chain(arg.get_long());
        flags.extend(names.map(|name| format!("--{name}")));
        flags.extend(arg.get_short().map(|name| format!("-{name}")));
    }

    let mut line: Vec<_> = line.collect();
    let mut next_is_list = false;
    for word in line.iter_mut().take_while(|word| *word != "--") {
        let text = word.to_str().unwrap_or_default();
        let has_flag = flags.iter().any(|flag| text.split('=').next() == Some(flag));
        let follows_flag = std::mem::replace(&mut next_is_list, has_flag && !text.contains('='));
        if has_flag || follows_flag {
            *word = normalize_nodes(text).into();
        }
    }
    line
}

/// Makes the normalized node list from the environment the default for `--nodes`.
fn with_nodes(command: Command, nodes: Option<&str>) -> Command {
    command.mut_args(|arg| match nodes {
        Some(nodes) if is_node_list(&arg) => {
            arg.env(None).default_value(normalize_nodes(nodes)).hide_default_value(true)
        }
        _ => arg,
    })
}

/// Expands `~` at the start of a path, as a shell does.
fn expand_home(path: &str) -> Result<OsString, String> {
    let Some(rest) = path.strip_prefix("~/").or((path == "~").then_some("")) else { return Ok(path.into()) };

    // Earlier releases did not expand `~`, so the data may be in a directory that is literally named `~`.
    if PathBuf::from(path).exists() {
        return Ok(path.into());
    }

    let home = env::home_dir()
        .ok_or_else(|| format!("cannot find the home directory to expand `{path}`: use an absolute path"))?;
    Ok(home.join(rest).into())
}

/// Parses a TOML file's contents, and uses its values as option defaults.
fn with_text(command: Command, text: &str) -> Result<Command, String> {
    let table =
        DeTable::parse(text.trim_start_matches(BYTE_ORDER_MARK)).map_err(|error| error.to_string())?;
    with_table(command, table.get_ref())
}

/// Uses the values in a TOML table as defaults for a command's options.
fn with_table(mut command: Command, table: &DeTable<'_>) -> Result<Command, String> {
    for (name, value) in table {
        let name = name.get_ref().as_ref();
        if let DeValue::Table(table) = value.get_ref() {
            let Some(subcommand) = command.find_subcommand(name) else {
                return Err(format!("unknown command `{name}`"));
            };

            let shared = command.get_arguments().filter(|arg| arg.is_global_set()).filter_map(Arg::get_long);
            let shared: Vec<_> = shared.collect();
            let is_own = |option: &str| subcommand.get_arguments().any(|arg| arg.get_long() == Some(option));
            let mut options = table.keys().map(|key| &**key.get_ref());
            if let Some(option) = options.find(|option| shared.contains(option) && !is_own(option)) {
                return Err(format!(
                    "`{option}` is a global option: move it from `[{name}]` to the top of the file"
                ));
            }

            let subcommand = with_table(subcommand.clone(), table)?;
            command = command.mut_subcommand(name, |_| subcommand);
        } else {
            let has_name = |arg: &Arg| arg.get_long() == Some(name);
            let Some(arg) = command.get_arguments().find(|arg| has_name(arg)) else {
                let owner = command.get_subcommands().find(|command| command.get_arguments().any(has_name));
                let advice = owner.map(|owner| format!(" here: move it under `[{}]`", owner.get_name()));
                return Err(format!("unknown option `{name}`{}", advice.unwrap_or_default()));
            };

            let id = arg.get_id().clone();
            let text = text_of(value.get_ref());
            let default = if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
                expand_home(&text)?
            } else if is_node_list(arg) {
                normalize_nodes(&text).into()
            } else {
                text.into()
            };

            if matches!(value.get_ref(), DeValue::Array(values) if values.is_empty()) {
                continue;
            }
            command = command.mut_arg(id.as_str(), |arg| arg.default_value(default).required(false));
        }
    }
    Ok(command)
}

/// Formats a TOML value as it would appear on the command line.
fn text_of(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
            .map_or_else(|_| number.to_string(), |number| number.to_string()),
        DeValue::Float(number) => number.to_string(),
        DeValue::Boolean(is_set) => is_set.to_string(),
        DeValue::Datetime(time) => time.to_string(),
        DeValue::Array(values) => {
            values.iter().map(|value| text_of(value.get_ref())).collect::<Vec<_>>().join(",")
        }
        DeValue::Table(_) => String::new(),
    }
}

/// Parses a node given as `id=host:port`.
///
/// # Errors
///
/// The text is invalid. The error says why.
pub fn node(text: &str) -> Result<(u32, String), String> {
    let (id, address) = text.split_once('=').ok_or("expected id=host:port")?;
    let id = id.trim().parse().map_err(|_| format!("{id:?} is not a valid node id"))?;
    if !(1..1 << 20).contains(&id) {
        return Err("node ids must be between 1 and 1048575".to_owned());
    }
    Ok((id, address.trim().to_owned()))
}

/// Like [`node`], but also accepts `host:port` without an id.
pub fn node_or_address(text: &str) -> Result<(Option<u32>, String), String> {
    if !text.contains('=') {
        return Ok((None, text.trim().to_owned()));
    }
    node(text).map(|(id, address)| (Some(id), address))
}

/// Parses a list of [nodes or addresses](node_or_address), separated by commas, spaces or newlines.
///
/// # Errors
///
/// The list is empty, or an entry is invalid. The error says why.
pub fn nodes_or_addresses(list: &str) -> Result<Vec<(Option<u32>, String)>, String> {
    let list = normalize_nodes(list);
    if list.is_empty() {
        return Err("the list has no nodes: expected host:port or id=host:port".to_owned());
    }
    list.split(',').map(node_or_address).collect()
}

/// Formats nodes as a comma-separated list, in the syntax that [`node`] parses.
pub fn node_list(nodes: impl IntoIterator<Item = (impl Display, impl Display)>) -> String {
    let nodes = nodes.into_iter().map(|(id, address)| format!("{id}={address}"));
    nodes.collect::<Vec<_>>().join(",")
}

/// Parses a duration such as `2s`, `500ms` or `1m`. The minimum is 1 ms.
///
/// The unit is required, because other programs read `1000` as milliseconds. The exception is a number below
/// 1, such as `0.5`, which can only mean seconds.
///
/// # Errors
///
/// The text is invalid. The error says why.
pub fn duration(text: &str) -> Result<Duration, String> {
    let duration = run_length(text)?;

    let text = text.trim();
    if unit_of(text).is_empty() && duration >= Duration::from_secs(1) {
        return Err(format!("missing unit: write `{text}ms` for milliseconds, or `{text}s` for seconds"));
    }
    Ok(duration)
}

/// Like [`duration`], but any number without a unit means seconds. Use this for the length of a benchmark or
/// a test, which nobody gives in milliseconds.
///
/// # Errors
///
/// The text is invalid. The error says why.
pub fn run_length(text: &str) -> Result<Duration, String> {
    match Duration::try_from_secs_f64(seconds(text.trim())?) {
        Ok(duration) if duration >= Duration::from_millis(1) => Ok(duration),
        _ => Err("must be at least 1 ms".to_owned()),
    }
}

fn seconds(text: &str) -> Result<f64, String> {
    let unit = unit_of(text);
    let seconds_per_unit = match unit {
        "ms" => 0.001,
        "" | "s" => 1.0,
        "m" | "min" => 60.0,
        "h" => 3_600.0,
        "d" => 86_400.0,
        other => return Err(format!("`{other}` is not a unit of time: use `s`, `ms`, `m`, `h` or `d`")),
    };

    let number = text[..text.len() - unit.len()].trim();
    let number: f64 = number.parse().map_err(|_| "expected a duration such as `2s` or `500ms`".to_owned())?;
    Ok(number * seconds_per_unit)
}

/// Returns the letters at the end of `text`.
fn unit_of(text: &str) -> &str {
    &text[text.trim_end_matches(|c: char| c.is_ascii_alphabetic()).len()..]
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches};

    use super::*;

    #[derive(Debug, Parser)]
    struct Options {
        #[arg(long, value_delimiter = ',', value_parser = node)]
        nodes: Vec<(u32, String)>,
        #[arg(long, global = true, value_parser = duration, default_value = "5s")]
        timeout: Duration,
        #[command(subcommand)]
        command: Serve,
    }

    #[derive(Debug, clap::Subcommand)]
    enum Serve {
        Serve {
            #[arg(long)]
            id: u32,
            #[arg(long)]
            http: Option<String>,
        },
    }

    fn parse(text: &str, line: &[&str]) -> Result<Options, String> {
        let command = with_text(Options::command(), text)?;
        let matches =
            command.try_get_matches_from([&["program"], line].concat()).map_err(|error| error.to_string())?;
        Options::from_arg_matches(&matches).map_err(|error| error.to_string())
    }

    #[test]
    fn command_line_overrides_file() {
        let file = "nodes = ['1=a:1', '2=b:1']\ntimeout = '2s'\n[serve]\nid = 2\nhttp = 'a:80'";

        let options = parse(file, &["serve", "--id", "3"]).unwrap();
        assert_eq!(options.nodes, [(1, "a:1".to_owned()), (2, "b:1".to_owned())]);
        assert_eq!(options.timeout, Duration::from_secs(2));
        let Serve::Serve { id, http } = options.command;
        assert_eq!(id, 3);
        assert_eq!(http.as_deref(), Some("a:80"));

        let Serve::Serve { id, .. } = parse(file, &["serve"]).unwrap().command;
        assert_eq!(id, 2, "a required option can come from the file");
    }

    #[test]
    fn file_accepts_empty_lists_and_any_integer_notation() {
        for id in ["0x10", "1_6", "+16"] {
            let options = parse(&format!("nodes = []\n[serve]\nid = {id}"), &["serve"]).unwrap();
            assert!(options.nodes.is_empty());
            assert!(matches!(options.command, Serve::Serve { id: 16, .. }));
        }
    }

    #[test]
    fn reports_mistakes_in_file() {
        for (text, expected) in [
            ("node = ['1=a:1']", "unknown option `node`"),
            ("[serve]\nidd = 1", "unknown option `idd`"),
            ("[server]\nid = 1", "unknown command `server`"),
            ("timeout = 'soon'\n[serve]\nid = 1", "`soon` is not"),
            ("nodes = ['a:1']\n[serve]\nid = 1", "id=host:port"),
            ("timeout = 1000\n[serve]\nid = 1", "write `1000ms`"),
            ("timeout", "TOML"),
            ("[serve]\ntimeout = '1s'", "move it from `[serve]` to the top"),
            ("id = 1", "move it under `[serve]`"),
        ] {
            let error = parse(text, &["serve"]).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn parses_durations() {
        for (text, millis) in [("2s", 2_000), ("500ms", 500), ("0.5", 500), (" 1 m ", 60_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }

        for text in ["", "s", "1y", "-1s", "0", "nan", "inf", "1e400", "1s1"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn number_that_could_mean_milliseconds_needs_a_unit() {
        for text in ["1", "1000", " 1000 ", "1000.0", "1e3", "2.5"] {
            let error = duration(text).unwrap_err();
            assert!(error.contains("missing unit"), "{text}: {error}");
        }

        assert_eq!(run_length("30"), Ok(Duration::from_secs(30)));
    }

    #[test]
    fn parses_and_formats_nodes() {
        assert_eq!(node("3=a:1"), Ok((3, "a:1".to_owned())));
        assert_eq!(node_list([(3, "a:1"), (4, "b:1")]), "3=a:1,4=b:1");

        for text in ["a:1", "0=a:1", "x=a:1", "1048576=a:1"] {
            assert!(node(text).is_err(), "{text}");
        }
    }
}
