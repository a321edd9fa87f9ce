//! Implements serde for protobuf messages. openraft requires this if any crate in the build enables its
//! `serde` feature.

use prost::Message;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::proto::{Command, Member, Outcome};

pub(crate) fn serialize<S: Serializer>(message: &impl Message, serializer: S) -> Result<S::Ok, S::Error> {
    message.encode_to_vec().serialize(serializer)
}

pub(crate) fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(from: D) -> Result<M, D::Error> {
    M::decode(&Vec::<u8>::deserialize(from)?[..]).map_err(de::Error::custom)
}

macro_rules! impl_serde {
    ($($message:ty),*) => {$(
        impl Serialize for $message {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serialize(self, serializer)
            }
        }

        impl<'de> Deserialize<'de> for $message {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserialize(deserializer)
            }
        }
    )*};
}

impl_serde!(Command, Member, Outcome);
