//! User-defined errors. Each one is sent as a detail in an ordinary status, so rules, retries and other nodes
//! do not need to know its type.

use std::fmt::Display;

use bytes::Bytes;
use tonic::{Code, Status};

use crate::codec::custom::Codec;
use crate::error::{NodeError, QuorumError, ambiguity};
use crate::id::NodeId;
use crate::wire::{Any, MAX_STATUS};

/// A custom error type that a handler can return and its caller can recover as a typed value.
///
/// It counts as a node failure, like any [`Status`]. It is sent as a status detail, with its `Display` output
/// as the message. Callers read it with [`NodeError::service_error`] and [`QuorumError::service_errors`].
/// Callers that do not know the type see an ordinary status. In other languages, the error is the first entry
/// in the status details.
///
/// ```
/// use gorums::{Code, ServiceError};
///
/// #[derive(prost::Message, thiserror::Error)]
/// #[error("promised to follow ballot {promised}")]
/// struct Refusal {
///     #[prost(uint64, tag = "1")]
///     promised: u64,
/// }
///
/// impl ServiceError for Refusal {
///     type Codec = gorums::Prost;
///     const NAME: &str = "paxos.Refusal";
///
///     fn code(&self) -> Code {
///         Code::FailedPrecondition
///     }
///     fn is_ambiguous(&self) -> bool {
///         false
///     }
/// }
///
/// let status = Refusal { promised: 7 }.to_status();
/// assert_eq!(status.message(), "promised to follow ballot 7");
/// assert_eq!(Refusal::from_status(&status).unwrap().promised, 7);
/// ```
pub trait ServiceError: Display + Sized {
    /// The error's codec, which may differ from the service's.
    type Codec: Codec<Self>;

    /// The type's name on the wire, such as `paxos.Refusal`. For a protobuf message, use its full name, so
    /// that other languages recognize it.
    const NAME: &'static str;

    /// The status code, which determines the error's [class](crate::ErrorClass::of). Defaults to `UNKNOWN`,
    /// which is never retried. `OK` is sent as `UNKNOWN`.
    fn code(&self) -> Code {
        Code::Unknown
    }

    /// Whether the request may have taken effect. Defaults to `true`, regardless of the code.
    ///
    /// Even if this returns `false`, the caller's error can be ambiguous if an earlier attempt was lost or an
    /// upload has sent chunks.
    fn is_ambiguous(&self) -> bool {
        true
    }

    /// If this variant only wraps an error from a nested call, returns that error as a status. The status is
    /// sent instead of `self`, with its own code and ambiguity. Defaults to `None`.
    ///
    /// Implement `From` for that variant so that handlers can use `?` on their calls.
    fn nested(&self) -> Option<Status> {
        None
    }

    /// Converts this error to a status. Use it where you must return a `Status`: in a handler for a `.proto`
    /// service, in an interceptor, or in a mock.
    ///
    /// If the error cannot be encoded or exceeds 64 KiB, the status is `INTERNAL` and says why.
    fn to_status(&self) -> Status {
        self.nested().unwrap_or_else(|| match detail(self) {
            Ok(detail) => {
                let code = if self.code() == Code::Ok { Code::Unknown } else { self.code() };
                ambiguity::with_verdict(code, self.to_string(), detail, self.is_ambiguous())
            }
            Err(reason) => {
                Status::internal(format!("could not encode the error {} ({reason}): {self}", Self::NAME))
            }
        })
    }

    /// Extracts the error from a status. Returns `None` if there is no error with this [name](Self::NAME), or
    /// if decoding fails.
    fn from_status(status: &Status) -> Option<Self> {
        let is_own =
            |any: &Any| any.type_url.strip_suffix(Self::NAME).is_some_and(|host| host.ends_with('/'));
        Self::Codec::decode_shared(ambiguity::details(status).find(is_own)?.value).ok()
    }
}

/// The maximum size of an encoded detail. The remaining space in a status is reserved for the detail that
/// records its ambiguity.
const MAX_DETAIL: usize = MAX_STATUS - 128;

/// Encodes the error as an `Any`, or returns the reason why it cannot be sent.
fn detail<E: ServiceError>(error: &E) -> Result<Bytes, String> {
    let encoded = E::Codec::encode(error).map_err(|reason| reason.to_string())?;
    let detail = Any::pack(&format!("type.googleapis.com/{}", E::NAME), encoded);
    match detail.len() {
        ..=MAX_DETAIL => Ok(detail),
        len => Err(format!("the encoded error is {len} bytes, but the limit is {MAX_DETAIL}")),
    }
}

impl NodeError {
    /// The [`ServiceError`] that the node returned, or `None` if the call failed for another reason.
    pub fn service_error<E: ServiceError>(&self) -> Option<E> {
        E::from_status(self.status()?)
    }
}

impl QuorumError {
    /// The [`ServiceError`]s that the nodes returned, sorted by node id.
    ///
    /// A call fails as soon as its quorum is out of reach, so errors that would have arrived later are not
    /// included.
    pub fn service_errors<E: ServiceError>(&self) -> impl Iterator<Item = (NodeId, E)> {
        self.nodes().iter().filter_map(|error| Some((error.node(), error.service_error()?)))
    }
}

/// A result type that a handler with reply type `T` can return.
#[diagnostic::on_unimplemented(
    message = "a handler cannot return `{Self}`",
    label = "not a `Result<{T}, E>` with an error that gorums can send",
    note = "use `gorums::Status` as the error, or implement `gorums::ServiceError` for your error type"
)]
pub trait HandlerResult<T> {
    /// Converts the result into the form that is sent to the caller.
    fn into_sent(self) -> Result<T, Status>;

    /// The inverse of [`into_sent`](Self::into_sent), for a mock that is called through its trait.
    ///
    /// # Panics
    ///
    /// Panics if the error type cannot represent the status.
    fn from_mock(result: Result<T, Status>) -> Self;
}

#[diagnostic::do_not_recommend]
impl<T> HandlerResult<T> for Result<T, Status> {
    fn into_sent(self) -> Self {
        self
    }

    fn from_mock(result: Self) -> Self {
        result
    }
}

#[diagnostic::do_not_recommend]
impl<T, E: ServiceError> HandlerResult<T> for Result<T, E> {
    fn into_sent(self) -> Result<T, Status> {
        self.map_err(|error| error.to_status())
    }

    fn from_mock(result: Result<T, Status>) -> Self {
        result.map_err(|status| {
            E::from_status(&status).unwrap_or_else(|| {
                panic!(
                    "the mock failed with {status}, but its trait method can only return a {}; to reply with \
                     any status, add the mock directly to a server",
                    E::NAME
                )
            })
        })
    }
}
