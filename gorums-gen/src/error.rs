//! Errors that can occur while generating code from a `.proto` file.

use std::error::Error as StdError;
use std::fmt;

/// A code generation error.
///
/// `Debug` prints the same text as `Display`, because a build script that returns the error from `main` shows
/// its `Debug` output.
pub struct Error {
    kind: ErrorKind,
    messages: Vec<String>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

/// The category of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The protobuf files, or their descriptors, cannot be read or are not valid.
    Proto,
    /// A service is not valid, for example because two of its methods get the same name.
    Service,
    /// A generator setting or plugin parameter is invalid.
    Setting,
    /// The messages cannot be generated: prost failed, or its output is not valid Rust.
    Messages,
    /// The output cannot be written.
    Output,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self::all(kind, vec![message.into()])
    }

    pub(crate) fn all(kind: ErrorKind, messages: Vec<String>) -> Self {
        Self { kind, messages, source: None }
    }

    pub(crate) fn with_source(self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self { source: Some(source.into()), ..self }
    }

    /// The error's category.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// One message for each problem found.
    pub fn messages(&self) -> &[String] {
        &self.messages
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.messages.join("\n"))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_deref().map(|source| source as &(dyn StdError + 'static))
    }
}
