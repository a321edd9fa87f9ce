//! Wraps a serializer to reject values that the receiver would decode incorrectly.

use std::any::type_name;
use std::cell::Cell;
use std::fmt::Display;
use std::marker::PhantomData;

use serde::ser::{
    Error, Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

/// How a serde codec lays out its values.
pub(super) trait Layout {
    /// True if fields are named and `Some(x)` is written as `x`, as in CBOR. False if fields are identified
    /// by position, as in postcard.
    const SELF_DESCRIBING: bool;

    /// Returns a list's items as a byte string, if they are bytes and the layout writes both in the same way.
    /// Otherwise, returns the items.
    #[inline(always)]
    fn to_byte_string<I: Iterator<Item: Serialize>>(items: I) -> Result<Vec<u8>, I> {
        Err(items)
    }
}

/// An enum variant, as a serializer sees it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Variant {
    /// The path of the Rust type that wrote the variant. It distinguishes enums with the same name.
    pub(super) type_name: Name,
    pub(super) enum_name: Name,
    pub(super) name: Name,
    pub(super) index: u32,
}

/// Identifies a variant by the addresses of its names, which are cheaper to compare than their text. A name may
/// have several addresses, so equal variants may have different keys.
pub(super) type Key = (*const str, *const str, *const str, u32);

impl Variant {
    #[inline]
    pub(super) fn key(self) -> Key {
        (self.type_name, self.enum_name, self.name, self.index)
    }
}

/// A callback for the enum values in a message.
#[derive(Clone, Copy)]
pub(super) enum OnVariant<'a> {
    /// Called for every value.
    #[cfg_attr(not(feature = "postcard"), expect(dead_code, reason = "only postcard needs it"))]
    Every(&'a dyn Fn(Variant)),
    /// Called at least once for each variant, which is much cheaper for a long list.
    Distinct(&'a dyn Fn(Variant)),
}

/// How many reported variants a message remembers. Most of its values have one of a few variants.
const RECENT_VARIANTS: usize = 8;

/// Serializes the message with `write`, and checks it in the same pass. `on_variant` is called only if the
/// layout identifies variants by position.
pub(super) fn encode<L, T, R, E: Display>(
    message: &T,
    on_variant: OnVariant<'_>,
    write: impl FnOnce(&Checked<'_, L, &T>) -> Result<R, E>,
) -> Result<R, String> {
    let findings = Findings {
        refusal: Cell::new(None),
        byte_strings: Cell::new(0),
        on_variant,
        recent_variants: Default::default(),
    };
    let written = write(&Checked {
        inner: message,
        findings: &findings,
        type_name: "",
        in_some: false,
        layout: PhantomData,
    });
    match written {
        Ok(written) => Ok(written),
        Err(error) => Err(findings.reason(&error)),
    }
}

/// A value or a serializer whose contents are checked.
pub(super) struct Checked<'a, L, T> {
    inner: T,
    findings: &'a Findings<'a>,
    /// The type of the value that a serializer was passed to.
    type_name: Name,
    /// Whether the value is directly inside a `Some`.
    in_some: bool,
    layout: PhantomData<L>,
}

/// What the check has found so far.
struct Findings<'a> {
    /// The reason for a rejection, stored here because postcard's errors carry no message.
    refusal: Cell<Option<Refusal>>,
    byte_strings: Cell<usize>,
    on_variant: OnVariant<'a>,
    /// The variants that need not be reported again, each in its [slot](Self::slot).
    recent_variants: [Cell<Option<Key>>; RECENT_VARIANTS],
}

impl Findings<'_> {
    /// Returns where a variant is remembered. The enum's name spreads the first variants of different enums.
    #[inline(always)]
    fn slot(&self, variant: Variant) -> &Cell<Option<Key>> {
        &self.recent_variants[(variant.index as usize + variant.enum_name.len()) % RECENT_VARIANTS]
    }

    #[cold]
    fn report(&self, variant: Variant) {
        match self.on_variant {
            OnVariant::Every(report) => report(variant),
            OnVariant::Distinct(report) => {
                self.slot(variant).set(Some(variant.key()));
                report(variant);
            }
        }
    }

    /// Returns the reason why encoding failed. This is a separate method because a closure inside [`encode`]
    /// would be compiled once for every message and writer type.
    fn reason(&self, error: &impl Display) -> String {
        self.refusal.take().map_or_else(|| error.to_string(), |refusal| refusal.to_string())
    }
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "the `{0}` field is skipped, so the receiver would misread the bytes that follow; remove \
         `skip_serializing_if`, or use the `cbor` codec"
    )]
    SkippedField(&'static str),
    #[error("a `Some` that holds `None`, `()` or null would arrive as `None`; use an enum instead")]
    NullInSome,
}

/// Wraps another part of the same message. This is a macro because a method would be compiled for each pair
/// of wrapped types.
macro_rules! wrap {
    ($base:ident, $inner:ident, $in_some:expr) => {
        Checked {
            inner: $inner,
            findings: $base.findings,
            type_name: "",
            in_some: $in_some,
            layout: $base.layout,
        }
    };
}

impl<L: Layout, T> Checked<'_, L, T> {
    /// Returns the number of byte strings written so far. They are counted only if the layout is
    /// self-describing.
    pub(super) fn byte_strings(&self) -> usize {
        self.findings.byte_strings.get()
    }

    #[inline(always)]
    fn report_variant(&self, enum_name: Name, index: u32, name: Name) {
        let variant = || Variant { type_name: self.type_name, enum_name, name, index };
        if !L::SELF_DESCRIBING && self.findings.slot(variant()).get() != Some(variant().key()) {
            self.findings.report(variant());
        }
    }

    #[inline]
    fn refuse_if<E: Error>(&self, condition: bool, refusal: Refusal) -> Result<(), E> {
        if condition {
            self.findings.refusal.set(Some(refusal));
            return Err(E::custom(refusal));
        }
        Ok(())
    }
}

impl<L: Layout, T: Serialize + ?Sized> Serialize for Checked<'_, L, &T> {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(Checked { type_name: type_name::<T>(), ..wrap!(self, serializer, self.in_some) })
    }
}

type Name = &'static str;

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<S::Ok, S::Error> {
            self.inner.$method(value)
        }
    )*};
}

macro_rules! nulls {
    ($($method:ident($($name:ident)?)),*) => {$(
        #[inline]
        fn $method(self, $($name: Name)?) -> Result<S::Ok, S::Error> {
            self.refuse_if(L::SELF_DESCRIBING && self.in_some, Refusal::NullInSome)?;
            self.inner.$method($($name)?)
        }
    )*};
}

macro_rules! compounds {
    ($($method:ident($($argument:ident: $type:ty),*) -> $compound:ident $(, $report:ident $variant:tt)?;)*) => {$(
        type $compound = Checked<'a, L, S::$compound>;

        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<Self::$compound, S::Error> {
            $(self.$report $variant;)?
            let inner = self.inner.$method($($argument),*)?;
            Ok(wrap!(self, inner, false))
        }
    )*};
}

impl<'a, L: Layout, S: Serializer> Serializer for Checked<'a, L, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    scalars! {
        serialize_bool: bool, serialize_char: char, serialize_f32: f32, serialize_f64: f64,
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128,
        serialize_str: &str
    }

    nulls! { serialize_none(), serialize_unit(), serialize_unit_struct(name) }

    compounds! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct;
        serialize_struct(name: Name, len: usize) -> SerializeStruct;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant,
            report_variant(name, index, variant);
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant,
            report_variant(name, index, variant);
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Result<S::Ok, S::Error> {
        if L::SELF_DESCRIBING {
            self.findings.byte_strings.set(self.byte_strings() + 1);
        }
        self.inner.serialize_bytes(value)
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let value = wrap!(self, value, true);
        self.inner.serialize_some(&value)
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = wrap!(self, value, self.in_some);
        self.inner.serialize_newtype_struct(name, &value)
    }

    #[inline]
    fn serialize_unit_variant(self, name: Name, index: u32, variant: Name) -> Result<S::Ok, S::Error> {
        self.report_variant(name, index, variant);
        self.inner.serialize_unit_variant(name, index, variant)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.report_variant(name, index, variant);
        let value = wrap!(self, value, false);
        self.inner.serialize_newtype_variant(name, index, variant, &value)
    }

    #[inline]
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<S::Ok, S::Error> {
        let items = items.into_iter();
        let (min_len, max_len) = items.size_hint();
        let len = max_len.filter(|max_len| *max_len == min_len);

        let items = match if len.is_some() { L::to_byte_string(items) } else { Err(items) } {
            Ok(bytes) => return self.inner.serialize_bytes(&bytes),
            Err(items) => items,
        };
        let mut list = self.serialize_seq(len)?;
        for item in items {
            SerializeSeq::serialize_element(&mut list, &item)?;
        }
        SerializeSeq::end(list)
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.inner.collect_str(value)
    }

    /// When serde deserializes a type that uses `flatten`, `tag` or `untagged`, it always expects the
    /// human-readable form of values such as addresses. A codec that supports these attributes must therefore
    /// write that form.
    fn is_human_readable(&self) -> bool {
        L::SELF_DESCRIBING
    }
}

/// Implements one of serde's compound serializer traits, checking each element or field.
macro_rules! parts {
    ($trait:ident: $($method:ident($($key:ident)?)),* $(; $skip:ident)?) => {
        impl<L: Layout, S: $trait> $trait for Checked<'_, L, S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(#[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), S::Error> {
                let value = wrap!(self, value, false);
                self.inner.$method($($key,)? &value)
            })*

            $(fn $skip(&mut self, key: Name) -> Result<(), S::Error> {
                self.refuse_if(!L::SELF_DESCRIBING, Refusal::SkippedField(key))?;
                self.inner.$skip(key)
            })?

            #[inline]
            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    };
}

parts!(SerializeSeq: serialize_element());
parts!(SerializeTuple: serialize_element());
parts!(SerializeTupleStruct: serialize_field());
parts!(SerializeTupleVariant: serialize_field());
parts!(SerializeMap: serialize_key(), serialize_value());
parts!(SerializeStruct: serialize_field(key); skip_field);
parts!(SerializeStructVariant: serialize_field(key); skip_field);
