//! A live view of gorums nodes in the terminal. Run `gorums top --help` for usage.

mod args;
mod history;
mod plain;
mod probe;
mod screen;
mod view;

use std::io::{IsTerminal, stdout};
use std::process::ExitCode;

use clap::Parser;
use common::Tls;
use common::output::{Exit, finish};
use gorums::Configuration;
use tokio::runtime::{Builder, Runtime};

use crate::args::{Args, Command, Top};

fn main() -> ExitCode {
    common::errors::advise_flags();

    let Command::Top(top) = Args::parse().command;
    // An I/O error comes from the runtime or the output. All other errors come from the options.
    finish(run(&top), |error| if error.is::<std::io::Error>() { Exit::Failure } else { Exit::Usage })
}

fn run(top: &Top) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let configuration = runtime.block_on(async { configure(top) })?;
    if let Some(method) = &top.method {
        probe::start(&runtime, &configuration, method, top.rate);
    }

    let code = show(top, &runtime, &configuration);
    runtime.block_on(configuration.abort());
    Ok(code?)
}

fn configure(top: &Top) -> Result<Configuration, Box<dyn std::error::Error>> {
    let apply_tls = Tls::connector(top.tls.tls()?.as_ref())?;
    let builder = apply_tls(Configuration::builder())
        .keepalive(top.every, top.every.max(args::MIN_TIMEOUT))
        .timeout(args::MIN_TIMEOUT);

    // If no ids are given, accept whichever node answers at each address.
    let nodes = top.nodes();
    let builder = if nodes.iter().all(|(id, _)| id.is_none()) {
        builder.nodes(nodes.iter().map(|(_, address)| address))
    } else {
        let nodes = (1..).zip(&nodes).map(|(position, (id, address))| (id.unwrap_or(position), address));
        builder.node_map(nodes)
    };
    Ok(builder.connect_lazy()?)
}

fn show(top: &Top, runtime: &Runtime, configuration: &Configuration) -> std::io::Result<ExitCode> {
    if top.once {
        return runtime.block_on(plain::once(configuration));
    }
    if top.plain || !stdout().is_terminal() {
        return runtime.block_on(plain::repeat(configuration, top.every));
    }

    // A lazy configuration connects only on first use, so start dialling now.
    let dialled = configuration.clone();
    runtime.spawn(async move { dialled.wait_connected().await });
    screen::run(configuration, top.every)
}
