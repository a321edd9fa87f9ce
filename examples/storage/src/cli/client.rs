//! The client: runs commands from the command line, a prompt, or a script.

mod address_check;
mod commands;
mod complete;
mod faults;
mod grammar;
mod help;
mod parse_error;
mod parser;
mod prompt;
pub(super) mod render;
mod run;
mod script;
mod session;
mod status;
pub(super) mod target;

use std::env;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use common::export::write_value;
use common::input::read_value;
use common::input::script::is_script;
use common::load::Load;
use common::output::Exit;
use gorums::Quorum;
use gorums::quorum::gather;
use storage::Store;
use storage::proto::{NodeStatus, RegistersClient};
use tokio::runtime::Runtime;

use self::run::{CallFailure, Runner};
use self::session::Session;
use crate::cli::args::{Args, Connection, StoreCommand};
use crate::cli::failure::Failure;
use crate::cli::local::LocalCluster;
use crate::cli::logging::Logs;
use crate::cli::output;

/// The maximum value length that nodes accept.
const MAX_VALUE: u64 = 2 << 20;

/// Runs commands from `-e`, the prompt or stdin until the input ends, or a script fails.
pub(crate) fn run(runtime: &Runtime, args: Args, logs: &Logs) -> Result<ExitCode, Failure> {
    let Args { connection, prompt, interceptors, json, .. } = args;
    let is_local = connection.nodes.is_empty();

    if is_local && connection.tls.tls().map_err(Failure::usage)?.is_some() {
        return Err(Failure::usage("--tls-ca requires --nodes: in-process nodes do not use TLS"));
    }
    // If `--interceptors` comes from the environment, it may be meant for `serve`, so do not reject it.
    if !is_local && !interceptors.is_empty() && env::var_os("STORAGE_INTERCEPTORS").is_none() {
        return Err(Failure::usage(
            "--interceptors applies only to in-process nodes, and cannot be used with --nodes",
        ));
    }
    if let Some(history) = prompt.history.as_ref().filter(|_| !is_script(&prompt.execute)) {
        prompt::check_history(history)?;
    }

    let start = || runtime.block_on(LocalCluster::start(connection.clone(), interceptors, prompt.data));
    let local = is_local.then(start).transpose()?;
    let nodes = {
        let _runtime = runtime.enter();
        local
            .as_ref()
            .map_or_else(|| connection.configuration(connection.members()), LocalCluster::connect)?
    };
    let runner = Runner::new(nodes, &connection, local, logs.clone(), json);
    let mut session = Session::new(runner);

    if !prompt.execute.is_empty() {
        script::run_options(runtime, &mut session, &prompt.execute);
    } else if io::stdin().is_terminal() {
        runtime.block_on(greet(&mut session.runner, is_local));
        prompt::run(runtime, &mut session, logs, prompt.history.as_deref())?;
    } else {
        script::run_stdin(runtime, &mut session);
    }

    let exit = session.exit();
    runtime.block_on(session.runner.close());
    Ok(exit.into())
}

async fn greet(runner: &mut Runner, is_local: bool) {
    runner.dial().await;
    if is_local {
        runner.shows_replies = true;
        output::result("These storage nodes are running in this process:\n");
    }

    output::result(&runner.node_table());
    runner.learn_members();

    output::result(if is_local {
        "\nTry `stop 4`, `put color blue`, `pause 3`, `get color` and `start 4`."
    } else {
        "\nTry `put color blue`, `get color` and `status`."
    });
    output::result("`help` lists the commands, and Tab completes them.");
}

/// Runs a single store operation.
pub(crate) async fn operation(
    connection: &Connection,
    command: StoreCommand,
    json: bool,
) -> Result<ExitCode, Failure> {
    with_store(connection, async |store| run::store(store, connection, command, json).await).await
}

/// Sets a key to the contents of a file or stdin.
pub(crate) async fn put_file(connection: &Connection, key: String, file: &Path) -> Result<ExitCode, Failure> {
    let value =
        read_value(file, MAX_VALUE >> 20).map_err(|error| Failure::Read { path: file.to_owned(), error })?;
    with_store(connection, async |store| {
        store.put(key, value).await?;
        output::done("OK");
        Ok(())
    })
    .await
}

/// Writes the value of a key to a file, or to stdout.
pub(crate) async fn get_file(
    connection: &Connection,
    key: String,
    file: PathBuf,
) -> Result<ExitCode, Failure> {
    with_store(connection, async |store| {
        let value = store.get(key.clone()).await?.ok_or(CallFailure::NoValue(key))?;
        write_value(&file, &value).map_err(|error| CallFailure::Output { file, error })
    })
    .await
}

/// Succeeds if a majority of the members are ready. A node with a hung disk does not count.
pub(crate) async fn health(connection: &Connection) -> Result<ExitCode, Failure> {
    let if_ready = |reply: Result<NodeStatus, gorums::NodeError>, node: &gorums::Node| match reply {
        Ok(status) if !status.ready => {
            Err(gorums::NodeError::from_status(node, gorums::Status::unavailable("the node is not ready")))
        }
        reply => reply,
    };

    with_store(connection, async |store| {
        let call = store.members().call(|nodes| nodes.report(()).map_reply(if_ready));
        call.decide(|view| gather(view.quorums(Quorum::Majority))).await?;
        output::result("a majority of the members is ready");
        Ok(())
    })
    .await
}

async fn with_store(
    connection: &Connection,
    operation: impl AsyncFnOnce(&Store) -> Result<(), CallFailure>,
) -> Result<ExitCode, Failure> {
    let store = connection.store()?;
    let exit = match operation(&store).await {
        Ok(()) => Exit::Success,
        Err(failure) => {
            output::notice(&format!("error: {}", render::failure(&failure, &store.members().view())));
            failure.exit()
        }
    };

    store.close().await;
    Ok(exit.into())
}

/// Shows the status of the nodes until the program is interrupted.
pub(crate) async fn top(connection: &Connection, every: Duration) -> Result<ExitCode, Failure> {
    status::top(&connection.store()?, every).await;
    Ok(ExitCode::SUCCESS)
}

/// Measures the throughput and latency of the store.
pub(crate) async fn bench(load: Load, connection: &Connection) -> Result<ExitCode, Failure> {
    let store = connection.store()?;

    let reader = store.clone();
    let writer = store.clone();
    let get = move |key: String| {
        let store = reader.clone();
        async move { store.get(key).await.map(drop) }
    };
    let put = move |key: String, value: Bytes| {
        let store = writer.clone();
        async move { store.put(key, value).await }
    };

    let code = load.run(get, put).await;
    store.close().await;
    Ok(code)
}
