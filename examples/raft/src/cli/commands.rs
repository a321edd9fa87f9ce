//! Client commands.

use bytes::Bytes;
use common::addresses::warn_of_undialable;
use common::cli::Connection;
use common::export::write_value;
use common::input::read_value;
use common::output::{self, Exit, done, notice, result};
use raft::proto::Written;
use raft::{Client, Consistency};

use crate::cli::args::{ClientCommand, Force, Freshness, MemberCommand};
use crate::cli::failure::Failure;
use crate::cli::status;

/// The largest value that nodes accept, in MiB.
const MAX_VALUE_MIB: u64 = 1;

impl From<Freshness> for Consistency {
    fn from(freshness: Freshness) -> Self {
        match freshness {
            Freshness::Linearizable => Self::Linearizable,
            Freshness::Lease => Self::Lease,
            Freshness::Stale => Self::Stale,
        }
    }
}

/// Runs a command and prints its result, which may be that the key does not have the expected value.
pub(crate) async fn run(
    client: &Client,
    connection: &Connection,
    command: ClientCommand,
) -> Result<Exit, Failure> {
    match command {
        ClientCommand::Put { key, value } => {
            let Written { revision, .. } = client.put(key, value).await?;
            done(&format!("ok, revision {revision}"));
        }
        ClientCommand::PutFile { key, file } => {
            let value = read_value(&file, MAX_VALUE_MIB).map_err(|error| Failure::File { file, error })?;
            let Written { revision, .. } = client.put(key, value).await?;
            done(&format!("ok, revision {revision}"));
        }
        ClientCommand::Get { key, consistency } => {
            let found = client.get(key, consistency.into()).await.map_err(Failure::Read)?;
            let Some(value) = found.value else {
                result("no value");
                return Ok(Exit::NoMatch);
            };
            result(&format!("{} (revision {})", escape(&value), found.revision));
        }
        ClientCommand::GetFile { key, file } => {
            let found = client.get(key.clone(), Consistency::Linearizable).await.map_err(Failure::Read)?;
            let value = found.value.ok_or(Failure::NoValue(key))?;
            write_value(&file, &value).map_err(|error| Failure::Output { file, error })?;
        }
        ClientCommand::Delete { key } => {
            let written = client.delete(key).await?;
            done(if written.done { "deleted" } else { "no value" });
        }
        ClientCommand::Cas { key, expect, value } => {
            let swapped =
                client.compare_and_swap(key, expect.map(Bytes::from), value.map(Bytes::from)).await?;
            if !swapped.done {
                result(&match swapped.found {
                    Some(found) => format!("not swapped: the value is {}", escape(&found)),
                    None => "not swapped: no value".to_owned(),
                });
                return Ok(Exit::NoMatch);
            }
            done(&format!("ok, revision {}", swapped.revision));
        }
        ClientCommand::Watch { prefix, count } => watch(client, prefix, count).await?,
        ClientCommand::Status => status::print(client, connection).await?,
        ClientCommand::Health => status::health(client, connection).await?,
        ClientCommand::Member(command) => member(client, command).await?,
        ClientCommand::Transfer { node } => {
            client.transfer(node).await?;
            done("asked");
        }
        ClientCommand::Compact => {
            client.compact().await?;
            done("asked");
            notice(
                "the log keeps up to 2,000 entries for followers that fall behind, so this may free no space",
            );
        }
    }
    Ok(Exit::Success)
}

/// Prints changes under `prefix` until `count` changes have been printed or stdout is closed.
async fn watch(client: &Client, prefix: String, count: Option<u64>) -> Result<(), Failure> {
    let mut watch = client.watch(prefix).await.map_err(Failure::Read)?;
    result(&format!("watching after revision {}", watch.revision()));

    let mut seen = 0;
    while count.is_none_or(|count| seen < count) && !output::has_failed() {
        let change = watch.next().await.map_err(|error| match error {
            raft::Error::NotLeader { .. } => Failure::CutOff,
            error => Failure::Read(error),
        })?;
        seen += 1;

        let description = match change.value {
            Some(value) => format!("{} = {}", escape(&change.key), escape(&value)),
            None => format!("{} deleted", escape(&change.key)),
        };
        result(&format!("{} {description}", change.revision));
    }
    Ok(())
}

async fn member(client: &Client, command: MemberCommand) -> Result<(), Failure> {
    if let MemberCommand::Add { node } | MemberCommand::Replace { new: node, .. } = &command {
        let known = client.nodes();
        let members = known.iter().chain([node]);
        warn_of_undialable(members.map(|(id, address)| (*id, address.as_str())));
    }

    let client_with = |Force { force }| if force { client.with_force() } else { client.clone() };

    match command {
        MemberCommand::Add { node: (id, address) } => {
            client.add_learner(id, address).await?;
            done(&format!("node {id} has caught up"));
        }
        MemberCommand::Promote { node, force } => {
            client_with(force).promote(node).await?;
            done(&format!("node {node} votes"));
        }
        MemberCommand::Voters { voters, force } => {
            client_with(force).set_voters(voters).await?;
            done("changed");
        }
        MemberCommand::Replace { old, new: (id, address), force } => {
            match client_with(force).replace_and_report(old, id, address).await {
                Err(error) if old == id => return Err(Failure::Usage(error.to_string())),
                replaced => done(&replaced?.to_string()),
            }
        }
        MemberCommand::Remove { node, force } => {
            client_with(force).remove(node).await?;
            done(&format!("node {node} is out"));
        }
    }
    Ok(())
}

/// Formats bytes as text, escaping control characters and invalid UTF-8.
fn escape(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() {
                text.extend(c.escape_default());
            } else {
                text.push(c);
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_control_characters_and_invalid_utf8() {
        assert_eq!(escape("hé\tllo".as_bytes()), "hé\\tllo");
        assert_eq!(escape(b"a\xffb"), "a\\xffb");
    }
}
