use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;

use proptest::prelude::*;
use serde::Serialize;

use super::*;

fn decoded<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, String> {
    let mut deserializer = postcard::Deserializer::from_bytes(bytes);
    decode::<crate::codec::Postcard, _>(&mut deserializer, bytes.len(), &Untyped::default(), None)
}

fn round_trip<T: Serialize + serde::de::DeserializeOwned>(value: &T) -> Result<T, String> {
    decoded(&postcard::to_vec(value).unwrap())
}

/// A recursive type that covers every way of nesting one value in another.
#[derive(Clone, Debug, PartialEq, Serialize, serde::Deserialize)]
enum Tree {
    Leaf,
    Boxed(Box<Tree>),
    Pair(Box<Tree>, u8),
    Named { below: Box<Tree> },
    List(Vec<Tree>),
    Map(BTreeMap<u8, Tree>),
    Maybe(Option<Box<Tree>>),
    Tuple((Box<Tree>,)),
    Wrapped(Wrapped),
}

#[derive(Clone, Debug, PartialEq, Serialize, serde::Deserialize)]
struct Wrapped(Box<Tree>);

#[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
struct Link(Option<Box<Link>>);

#[test]
fn rejects_deep_nesting_before_stack_overflows() {
    // Nest each kind of variant a million levels deep, with no leaf at the end.
    for level in [&[1_u8][..], &[2], &[3], &[4, 1], &[5, 1, 0], &[6, 1], &[7], &[8]] {
        let bytes = level.repeat(1_000_000);
        assert_eq!(decoded::<Tree>(&bytes), Err("it is nested more than 128 levels deep".to_owned()));
    }

    let bytes = vec![1; 1_000_000];
    assert_eq!(decoded::<Link>(&bytes), Err("it is nested more than 128 levels deep".to_owned()));

    let shallow = decoded::<Vec<Vec<Vec<u8>>>>(&[1, 1, 1, 5]);
    assert_eq!(shallow, Ok(vec![vec![vec![5]]]));
}

#[test]
fn accepts_nesting_up_to_depth_limit() {
    let link = |levels| (0..levels).fold(Link(None), |link, _| Link(Some(Box::new(link))));

    // Each link takes two levels: the struct and its `Option`.
    assert_eq!(round_trip(&link(63)), Ok(link(63)));
    assert!(round_trip(&link(64)).is_err());
}

/// The elements of tuples, arrays and structs do not count towards the limit, however few bytes they take.
#[test]
fn accepts_large_collections_of_small_values() {
    #[derive(Clone, Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Flags {
        flag: bool,
        nothing: (),
    }

    let flags = vec![Flags { flag: true, nothing: () }; 10_000];
    assert_eq!(round_trip(&flags), Ok(flags));

    let pairs = vec![(1_u8, 2_u8); 10_000];
    assert_eq!(round_trip(&pairs), Ok(pairs));

    let hashes = vec![[7_u8; 32]; 10_000];
    assert_eq!(round_trip(&hashes), Ok(hashes));

    let map: BTreeMap<u16, (u8, ())> = (0..10_000).map(|key| (key, (1, ()))).collect();
    assert_eq!(round_trip(&map), Ok(map));
}

#[test]
fn limits_length_of_zero_sized_sequences() {
    let max_len = postcard::to_vec(&u64::MAX).unwrap();
    assert_eq!(decoded::<Vec<()>>(&max_len), Err("it declares more elements than it has bytes".to_owned()));
    assert!(decoded::<BTreeSet<()>>(&max_len).is_err());

    assert_eq!(round_trip(&vec![(); 1000]).map(|units| units.len()), Ok(1000));
}

/// A collection that preallocates for the whole size hint, as the maps in some crates do.
#[derive(Debug, PartialEq)]
struct Trusting<const KIND: char>(Vec<u8>);

impl<'de, const KIND: char> Deserialize<'de> for Trusting<KIND> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match KIND {
            'm' => deserializer.deserialize_map(Self(Vec::new())),
            's' => deserializer.deserialize_seq(Self(Vec::new())),
            _ => deserializer.deserialize_tuple(5000, Self(Vec::new())),
        }
    }
}

impl<'de, const KIND: char> Visitor<'de> for Trusting<KIND> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("elements")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Self, A::Error> {
        self.0.reserve_exact(elements.size_hint().unwrap_or(0));
        while let Some(element) = elements.next_element()? {
            self.0.push(element);
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut elements: A) -> Result<Self, A::Error> {
        self.0.reserve_exact(elements.size_hint().unwrap_or(0));
        while let Some((key, ())) = elements.next_entry()? {
            self.0.push(key);
        }
        Ok(self)
    }
}

#[test]
fn declared_length_is_not_preallocated() {
    let max_len = postcard::to_vec(&u64::MAX).unwrap();
    assert!(decoded::<Trusting<'s'>>(&max_len).is_err());
    assert!(decoded::<Trusting<'m'>>(&max_len).is_err());

    let many = vec![7; 5000];
    let bytes = postcard::to_vec(&many).unwrap();
    assert_eq!(decoded::<Trusting<'s'>>(&bytes), Ok(Trusting(many.clone())));

    // A tuple's length comes from its type rather than the peer, so its size hint is kept.
    assert_eq!(decoded::<Trusting<'t'>>(&many).map(|tuple| tuple.0.capacity()), Ok(5000));
}

#[test]
fn preserves_error_messages() {
    assert_eq!(
        decoded::<NonZeroU8>(&[0]),
        Err("invalid value: integer `0`, expected a nonzero u8".to_owned())
    );
    let within = decoded::<Vec<(u8, Option<NonZeroU8>)>>(&[1, 7, 1, 0]);
    assert_eq!(within, Err("invalid value: integer `0`, expected a nonzero u8".to_owned()));

    let unknown = decoded::<Tree>(&[9]).unwrap_err();
    assert!(unknown.starts_with("invalid value: integer `9`, expected variant index"), "{unknown}");

    assert_eq!(decoded::<(u8, u8)>(&[1]), Err("Pop".to_owned()));
    assert_eq!(decoded::<bool>(&[2]), Err("BadBool".to_owned()));
}

fn trees() -> impl Strategy<Value = Tree> {
    Just(Tree::Leaf).prop_recursive(6, 64, 4, |inner| {
        let boxed = || inner.clone().prop_map(Box::new);
        prop_oneof![
            boxed().prop_map(Tree::Boxed),
            (boxed(), any::<u8>()).prop_map(|(below, number)| Tree::Pair(below, number)),
            boxed().prop_map(|below| Tree::Named { below }),
            prop::collection::vec(inner.clone(), 0..4).prop_map(Tree::List),
            prop::collection::btree_map(any::<u8>(), inner.clone(), 0..4).prop_map(Tree::Map),
            prop::option::of(boxed()).prop_map(Tree::Maybe),
            boxed().prop_map(|below| Tree::Tuple((below,))),
            boxed().prop_map(|below| Tree::Wrapped(Wrapped(below))),
        ]
    })
}

type Scalars =
    (bool, (i8, i16, i32, i64, i128), (u8, u16, u32, u64, u128), (char, String, Vec<u8>), Option<u8>);

proptest! {
    #[test]
    fn values_round_trip(tree in trees(), scalars in any::<Scalars>(), float in any::<f64>()) {
        prop_assert_eq!(round_trip(&tree), Ok(tree));
        prop_assert_eq!(round_trip(&scalars), Ok(scalars));
        prop_assert_eq!(round_trip(&float).map(f64::to_bits), Ok(float.to_bits()));
    }

    /// Below the limits, the result is the same as with plain postcard.
    #[test]
    fn matches_postcard_on_arbitrary_bytes(bytes in prop::collection::vec(0..12_u8, 0..64)) {
        prop_assert_eq!(decoded::<Tree>(&bytes).ok(), postcard::from_bytes::<Tree>(&bytes).ok());
        prop_assert_eq!(decoded::<Scalars>(&bytes).ok(), postcard::from_bytes::<Scalars>(&bytes).ok());
    }
}
