//! The advice that follows the cause in an error or a log message.

use std::fmt;
use std::sync::OnceLock;

/// Chooses the text for a piece of advice, or omits it by returning `None`.
type Advisor = fn(Advice) -> Option<&'static str>;

static ADVISOR: OnceLock<Advisor> = OnceLock::new();

/// A suggested fix, which follows the cause in an error or a log message.
///
/// By default, advice addresses the programmer, and names the method or setting to use. The people who
/// operate your application cannot call methods, so use [`set_advisor`](Self::set_advisor) to show them your
/// own options instead, or only the cause:
///
/// ```
/// use gorums::{Advice, NodeErrorKind};
///
/// Advice::set_advisor(|advice| match advice {
///     Advice::UseTlsOnBothEnds => Some("pass --tls to both ends, or to neither"),
///     _ => None,
/// });
///
/// assert_eq!(NodeErrorKind::QueueFull.to_string(), "its queue is full");
/// ```
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Advice {
    /// Only one end of a connection uses TLS.
    UseTlsOnBothEnds,
    /// The server requires a certificate, and this client has none.
    AddIdentity,
    /// This server requires a certificate, and a client sent none.
    AddIdentityToClient,
    /// This client does not trust the CA of a server's certificate.
    CheckServerCa,
    /// This server does not trust the CA of a client's certificate.
    CheckClientCa,
    /// A server's certificate is not valid for the name that this client expects.
    MatchServerName,
    /// A reply could not be decoded, so the two ends may have different schemas or size limits.
    MatchSchema,
    /// Any other advice that requires a change to the code. A later release may give it its own variant.
    ChangeCode(&'static str),
}

impl Advice {
    /// Sets the function that chooses the text of all advice in this process. If it returns `None`, the
    /// message has only the cause.
    ///
    /// Call this at the start of `main`, because it does not change messages that have already been built.
    /// Only the first call has an effect. gorums may call `advisor` while it holds a lock, so the function
    /// must not block, panic or call back into gorums, except for [`default_text`](Self::default_text).
    ///
    /// The advisor also applies to the statuses that this process sends. A status that it receives is shown
    /// as the sender worded it.
    pub fn set_advisor(advisor: fn(Self) -> Option<&'static str>) {
        let _ = ADVISOR.set(advisor);
    }

    /// Returns the text for programmers, which is used if no advisor is set.
    pub fn default_text(self) -> &'static str {
        match self {
            Self::UseTlsOnBothEnds => "set `.tls(..)` on both ends, or on neither",
            Self::AddIdentity => "add an identity to `ClientTls`",
            Self::AddIdentityToClient => "add an identity to its `ClientTls`",
            Self::CheckServerCa => {
                "does `ClientTls` have the right CA? If there is an intermediate CA, append it to the \
                 server's certificate file"
            }
            Self::CheckClientCa => {
                "does `ServerTls::client_ca_pem` have the right CA? If there is an intermediate CA, append \
                 it to the client's certificate file"
            }
            Self::MatchServerName => {
                "set `ClientTls::server_name` to one of the certificate's names, or reissue it with \
                 `subjectAltName=IP:$ADDRESS` or `subjectAltName=DNS:$HOST`"
            }
            Self::MatchSchema => "do both ends have the same schema and `max_message_size`?",
            Self::ChangeCode(text) => text,
        }
    }

    /// Formats the advice to follow a cause, with `separator` between them.
    pub(crate) fn after(self, separator: &'static str) -> Suffix {
        Suffix { advice: self, open: separator, close: "" }
    }

    /// Formats the advice to follow a cause, in parentheses.
    pub(crate) fn in_parentheses(self) -> Suffix {
        Suffix { advice: self, open: " (", close: ")" }
    }
}

/// Advice with its punctuation. It prints nothing if the advisor omits the advice.
pub(crate) struct Suffix {
    advice: Advice,
    open: &'static str,
    close: &'static str,
}

impl fmt::Display for Suffix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { advice, open, close } = *self;
        let text = match ADVISOR.get() {
            Some(advisor) => advisor(advice),
            None => Some(advice.default_text()),
        };
        text.map_or(Ok(()), |text| write!(f, "{open}{text}{close}"))
    }
}
