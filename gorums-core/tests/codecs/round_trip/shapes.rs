//! Generates nested values that cover every serde shape and attribute. The `gorums-openraft` tests use them
//! too.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::CString;
use std::marker::PhantomData;
use std::net::{Ipv4Addr, SocketAddr};

use fastrand::Rng;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)] $item)* };
}

type Inner = Box<Shape>;

types! {
    pub(crate) enum Shape {
        Empty,
        Scalars(bool, i64, u64, char, f32),
        Float(f64),
        Wide(u128, i128),
        Text(String),
        // serde serializes a `CString` as bytes.
        Bytes(CString),
        Outcome(Result<(), u8>),
        Marker(PhantomData<u8>),
        Address(SocketAddr),
        Set(HashSet<u8>),
        Json(Value),
        Nullable(Option<Nullable>),
        Guessed(Guessed),
        Shifted(Shifted),
        Lossy { #[serde(skip)] cache: u8, #[serde(deserialize_with = "lowercase")] name: String },
        OneSided { #[serde(skip_serializing, default)] secret: u8, #[serde(skip_deserializing)] derived: u8 },
        List(Vec<Shape>),
        Names(HashMap<String, Shape>),
        Numbers(BTreeMap<u8, Shape>),
        #[serde(rename = "sparse", rename_all = "UPPERCASE")]
        Sparse { #[serde(default, skip_serializing_if = "Option::is_none")] lease: Option<u8>, value: Inner },
        Internal(Internal),
        Adjacent(Adjacent),
        Untagged(Untagged),
        Flat { id: u8, #[serde(flatten)] rest: Option<Holder> },
        FlatEnum { #[serde(flatten)] operation: Operation },
    }
    pub(crate) struct Nullable(Option<u8>);
    pub(crate) struct Holder { value: Inner }
    pub(crate) enum Operation { Delete, Put(Inner) }
    pub(crate) enum Shifted { #[serde(skip)] _Local, First, Second }
    #[serde(untagged)]
    pub(crate) enum Guessed { Null, Number(i64), Octets([u8; 4]), Host(Ipv4Addr), Text(String), Bytes(CString) }
    #[serde(tag = "type")]
    pub(crate) enum Internal { Unit, Newtype(Holder) }
    #[serde(tag = "type", content = "content")]
    pub(crate) enum Adjacent { Unit, Newtype(Inner) }
    #[serde(untagged)]
    pub(crate) enum Untagged { Long { id: u8, value: Inner }, Short { id: u8 } }
}

fn lowercase<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    String::deserialize(deserializer).map(|text| text.to_lowercase())
}

/// A value to send, and the forms in which it may arrive.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) sent: Shape,
    /// The value that should arrive, which omits the parts that its type deliberately does not serialize.
    pub(crate) intended: Shape,
    /// The `intended` value with `Some(None)` collapsed to `None`, which is a documented loss in
    /// self-describing formats.
    with_one_null: Shape,
    via_json: Option<Shape>,
}

impl Sample {
    pub(crate) fn draw(seed: u64) -> Self {
        let draw = |as_read, has_one_null| {
            Generator { rng: Rng::with_seed(seed), as_read, has_one_null }.shape(seed % 4)
        };

        let sent = draw(false, false);
        let via_json = serde_json::from_slice(&serde_json::to_vec(&sent).unwrap()).ok();
        Self { sent, intended: draw(true, false), with_one_null: draw(true, true), via_json }
    }

    /// Returns whether the value survives a JSON round trip. If it does, a self-describing format must not
    /// reject it.
    pub(crate) fn survives_json(&self) -> bool {
        self.via_json.as_ref() == Some(&self.intended)
    }

    pub(crate) fn may_arrive_as(&self, arrived: &Shape) -> bool {
        [Some(&self.sent), Some(&self.intended), Some(&self.with_one_null), self.via_json.as_ref()]
            .contains(&Some(arrived))
    }
}

/// Panics if there are any violations, and prints the shortest ones because they are the easiest to read.
#[track_caller]
pub(crate) fn assert_none(mut violations: Vec<String>) {
    violations.sort_by_key(String::len);
    let shortest: Vec<_> = violations.iter().take(30).map(|text| format!("{text:.600}")).collect();
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), shortest.join("\n"));
}

struct Generator {
    rng: Rng,
    /// Whether to generate the value as it should arrive, omitting the parts that its type deliberately does
    /// not serialize.
    as_read: bool,
    /// Whether to generate `None` in place of `Some(None)`.
    has_one_null: bool,
}

impl Generator {
    fn shape(&mut self, depth: u64) -> Shape {
        if depth == 0 {
            return if self.rng.u8(..6) == 0 { self.leaf_beyond_json() } else { self.leaf() };
        }

        let value = Box::new(self.shape(depth - 1));
        let id = self.rng.u8(..3);
        match self.rng.u8(..10) {
            0 => Shape::List(vec![self.leaf(), *value, self.leaf()]),
            1 => Shape::Names([(self.text(), *value), ("other".into(), self.leaf())].into()),
            2 => Shape::Numbers([(id, *value)].into()),
            3 => Shape::Sparse { lease: id.checked_sub(1), value },
            4 => Shape::Internal(Internal::Newtype(Holder { value })),
            5 => Shape::Adjacent(Adjacent::Newtype(value)),
            6 => Shape::Flat { id, rest: Some(Holder { value }) },
            7 => Shape::FlatEnum { operation: Operation::Put(value) },
            _ => Shape::Untagged(Untagged::Long { id, value }),
        }
    }

    fn leaf(&mut self) -> Shape {
        let id = self.rng.u8(..3);
        let text = self.text();
        let bytes = self.bytes();
        let dropped = u8::from(!self.as_read);

        let rng = &mut self.rng;
        match rng.u8(..23) {
            0 => Shape::Empty,
            1 => Shape::Scalars(rng.bool(), rng.i64(..), rng.u64(..), rng.char(..), rng.f32()),
            2 => Shape::Text(text),
            3 => Shape::Bytes(bytes),
            4 => Shape::Outcome(if id == 0 { Err(id) } else { Ok(()) }),
            5 => Shape::Marker(PhantomData),
            6 => Shape::Address(([192, 0, 2, id], rng.u16(..)).into()),
            7 => Shape::Set((0..id * 4).collect()),
            8 => Shape::Json(json!({"list": [id, -1, 0.5, null, text, {}]})),
            9 => Shape::Guessed(Guessed::Null),
            10 => Shape::Guessed(Guessed::Number(rng.i64(..))),
            11 => Shape::Guessed(Guessed::Octets([id; 4])),
            12 => Shape::Guessed(Guessed::Host([192, 0, 2, id].into())),
            13 => Shape::Guessed(Guessed::Text(text)),
            14 => Shape::Guessed(Guessed::Bytes(bytes)),
            15 => Shape::Shifted(if id == 0 { Shifted::Second } else { Shifted::First }),
            16 => {
                Shape::Lossy { cache: dropped, name: if self.as_read { text.to_lowercase() } else { text } }
            }
            17 => Shape::OneSided { secret: dropped, derived: dropped * id },
            18 => Shape::Internal(Internal::Unit),
            19 => Shape::Adjacent(Adjacent::Unit),
            20 => Shape::Untagged(Untagged::Short { id }),
            21 => Shape::Flat { id, rest: None },
            _ => Shape::FlatEnum { operation: Operation::Delete },
        }
    }

    /// Generates a value that does not survive a JSON round trip, at least with some serde attributes.
    fn leaf_beyond_json(&mut self) -> Shape {
        match self.rng.u8(..3) {
            0 => Shape::Float(f64::INFINITY),
            1 => Shape::Wide(u128::MAX >> self.rng.u8(..128), i128::MIN >> self.rng.u8(..128)),
            _ => Shape::Nullable((!self.has_one_null).then_some(Nullable(None))),
        }
    }

    fn text(&mut self) -> String {
        // The long strings exceed ciborium's default 4 KiB buffer.
        let count = if self.rng.u8(..30) == 0 { 1500 } else { 1 };
        self.rng.choice(["", "Key", "Grüße\n\0"]).unwrap().repeat(count)
    }

    fn bytes(&mut self) -> CString {
        self.rng.choice([c"", c"ascii", c"\xff\x01"]).unwrap().into()
    }
}
