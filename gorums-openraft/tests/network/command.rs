//! The command type for these tests: a string, optionally followed by a value that postcard cannot
//! deserialize.

use std::fmt;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::shapes::Shape;

/// The text of a command whose `Serialize` fails.
pub(crate) const UNSENDABLE: &str = "unsendable";
/// The text of a command that is followed by a [`Shape`].
pub(crate) const SHAPE: &str = "shape";

/// In postcard, a plain command is encoded exactly like a `String`. If the text starts with `{`, it is
/// followed by the JSON value that it parses to.
#[derive(Clone, Debug, Default)]
pub(crate) struct Command(pub(crate) String, pub(crate) Option<Shape>);

impl Command {
    fn json(&self) -> Option<Value> {
        self.0.starts_with('{').then(|| self.0.parse().unwrap())
    }
}

impl From<&str> for Command {
    fn from(text: &str) -> Self {
        Self(text.to_owned(), None)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 == UNSENDABLE {
            return Err(serde::ser::Error::custom("this command cannot be serialized"));
        }
        match self.json() {
            Some(json) => (&self.0, json).serialize(serializer),
            None if self.0 == SHAPE => (&self.0, &self.1).serialize(serializer),
            None => (&self.0, ()).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, Self::default())
    }
}

impl<'de> Visitor<'de> for Command {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Self, A::Error> {
        let mut command = Self(parts.next_element()?.ok_or_else(|| Error::missing_field("text"))?, None);
        match command.json() {
            Some(json) => assert_eq!(parts.next_element()?, Some(json)),
            None if command.0 == SHAPE => command.1 = parts.next_element()?.flatten(),
            None => assert_eq!(parts.next_element()?, Some(())),
        }
        Ok(command)
    }
}
