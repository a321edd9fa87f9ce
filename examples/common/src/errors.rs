//! Presents errors to operators, who can set flags but cannot call methods.

use std::error::Error;
use std::fmt::Display;

use gorums::Advice;

/// Makes gorums advise flags instead of methods, in this process's errors and logs. Call this first in
/// `main`.
pub fn advise_flags() {
    Advice::set_advisor(flag_advice);
}

/// Returns `advice` in terms of flags, or `None` if an operator cannot follow it.
fn flag_advice(advice: Advice) -> Option<&'static str> {
    Some(match advice {
        Advice::UseTlsOnBothEnds => "pass --tls-ca, --tls-cert and --tls-key on both ends, or on neither",
        Advice::AddIdentity => "pass --tls-cert and --tls-key",
        Advice::AddIdentityToClient => "start it with --tls-cert and --tls-key",
        Advice::CheckServerCa | Advice::CheckClientCa => {
            "does --tls-ca have the right CA? If there is an intermediate CA, append it to the peer's \
             --tls-cert file"
        }
        Advice::MatchServerName => {
            "address the node by one of the certificate's names, or reissue it with \
             `subjectAltName=IP:$ADDRESS` or `subjectAltName=DNS:$HOST`"
        }
        Advice::MatchSchema => "do both ends run the same program?",
        _ => return None,
    })
}

/// Returns the reason why `node` rejects the data of `owner`.
pub fn belongs_to_other_node(owner: impl Display, node: impl Display) -> String {
    format!(
        "this data belongs to node {owner}, not node {node}: check --id and --data, and whether the nodes' \
         disks have been swapped. Do not delete it"
    )
}

/// Formats an error and its sources as a single line for operators.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let sources = std::iter::successors(error.source(), |&error| error.source()).map(ToString::to_string);
    for source in sources {
        // Some errors already include their source in their own message.
        if !text.contains(&source) {
            text.push_str(": ");
            text.push_str(&source);
        }
    }
    one_line(&text)
}

/// Replaces control characters, because text from another process must not be able to control the terminal.
pub(crate) fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use gorums::{Configuration, NodeErrorKind, Server, Status};

    use super::*;

    #[gorums::service(package = "test")]
    trait Sink {
        #[rpc]
        async fn discard(&self, request: String) -> Result<(), Status>;
    }

    struct Handler;

    impl Sink for Handler {
        async fn discard(&self, _: String) -> Result<(), Status> {
            Ok(())
        }
    }

    #[test]
    fn advice_is_replaced_or_omitted_with_its_punctuation() {
        advise_flags();

        assert_eq!(NodeErrorKind::QueueFull.to_string(), "its queue is full");
        assert_eq!(
            NodeErrorKind::Decode.to_string(),
            "its reply could not be decoded (do both ends run the same program?)"
        );
    }

    #[tokio::test]
    async fn status_from_node_has_only_the_cause() {
        advise_flags();
        let server = Server::builder().max_message_size(4096).add_service(SinkServer::new(Handler));
        let server = server.bind("127.0.0.1:0").await.unwrap();
        let builder = Configuration::builder().node(1, server.local_addr().to_string());
        tokio::spawn(server.serve());
        let nodes = builder.timeout(Duration::from_secs(60)).connect().await.unwrap();

        let error = nodes.nodes()[0].discard("x".repeat(5000)).await.unwrap_err();

        assert!(error.to_string().ends_with("is longer than the limit of 4096"), "{error}");
    }

    #[test]
    fn description_has_no_control_characters() {
        assert_eq!(describe(&io::Error::other("one\n\x1b[2Jtwo")), "one  [2Jtwo");
    }
}
