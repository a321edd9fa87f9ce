//! Visits each part of a value through its `Serialize`. Commands need not be `PartialEq`, so this is how they are compared.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;
use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

/// A scalar, or a compound value without its contents. Each field is a hash.
#[derive(Clone, Copy, Hash)]
pub(super) struct Part {
    /// The fields, variants and keys that lead to it. The elements of a list share one path, because the order of a hash
    /// set differs between copies.
    pub(super) path: u64,
    /// Its type. That of a struct includes the names of its fields, which tell the variants of an untagged enum apart.
    pub(super) kind: u64,
    pub(super) value: u64,
}

/// The [`Part::kind`] of `()`, and of the null of a `serde_json::Value`.
pub(super) const UNIT: u64 = 0;

/// Types such as addresses have a compact form and a text form.
#[derive(Clone, Copy, PartialEq, Hash)]
pub(super) enum Form {
    Compact,
    Text,
}

/// Visits all parts of a value, as far as its `Serialize` succeeds.
pub(super) fn walk<T: Serialize + ?Sized>(value: &T, form: Form, visit: &mut impl FnMut(Part)) {
    // If this fails, the encoders say why.
    let _ = value.serialize(Walker { visit, form, path: hash(form), kind: 0, position: 0 });
}

/// A hash of all parts of a value.
pub(super) fn fingerprint<T: Serialize + ?Sized>(value: &T, form: Form) -> u64 {
    let mut sum = 0_u64;
    walk(value, form, &mut add_to(&mut sum));
    sum
}

/// A closure in [`fingerprint`] would have another type for each `T`, and so would the [`Walker`] of all parts of `T`.
#[inline]
fn add_to(sum: &mut u64) -> impl FnMut(Part) {
    move |part| *sum = sum.wrapping_add(hash(part))
}

#[inline]
fn hash(value: impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}

type Result<T = ()> = postcard::Result<T>;
type Name = &'static str;

/// The serializer of one part.
struct Walker<'v, F> {
    visit: &'v mut F,
    form: Form,
    path: u64,
    /// The kind of a compound value, as far as it is known.
    kind: u64,
    /// The index in a tuple, or the fingerprint of the current key of a map.
    position: u64,
}

impl<F: FnMut(Part)> Walker<'_, F> {
    #[inline]
    fn report(&mut self, kind: u64, value: impl Hash) {
        (self.visit)(Part { path: self.path, kind, value: hash(value) });
    }

    #[inline]
    fn child<T: Serialize + ?Sized>(&mut self, step: impl Hash, value: &T) -> Result {
        let path = hash((self.path, step));
        value.serialize(Walker { visit: &mut *self.visit, form: self.form, path, kind: 0, position: 0 })
    }

    /// Reports the variant of an enum, and returns the serializer of its contents.
    fn variant(mut self, name: Name, variant: Name) -> Self {
        self.report(hash(name), variant);
        Self { path: hash((self.path, variant)), ..self }
    }
}

macro_rules! scalars {
    ($($method:ident: $type:ty $(=> $convert:ident)?),*) => {$(
        fn $method(mut self, value: $type) -> Result {
            self.report(hash(stringify!($type)), value$(.$convert())?);
            Ok(())
        }
    )*};
}

macro_rules! compounds {
    ($($method:ident($($argument:tt: $type:ty),*) -> $compound:ident = $kind:expr;)*) => {$(
        type $compound = Self;

        fn $method(self, $($argument: $type),*) -> Result<Self> {
            Ok(Self { kind: hash($kind), ..self })
        }
    )*};
}

impl<F: FnMut(Part)> Serializer for Walker<'_, F> {
    type Ok = ();
    type Error = postcard::Error;
    type SerializeTupleVariant = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_bool: bool, serialize_char: char, serialize_f32: f32 => to_bits, serialize_f64: f64 => to_bits,
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128,
        serialize_str: &str, serialize_bytes: &[u8], serialize_unit_struct: Name
    }

    compounds! {
        serialize_seq(_: Option<usize>) -> SerializeSeq = "list";
        serialize_map(_: Option<usize>) -> SerializeMap = "map";
        serialize_tuple(_: usize) -> SerializeTuple = "tuple";
        serialize_tuple_struct(name: Name, _: usize) -> SerializeTupleStruct = name;
        serialize_struct(name: Name, _: usize) -> SerializeStruct = name;
    }

    fn serialize_unit(mut self) -> Result {
        self.report(UNIT, ());
        Ok(())
    }

    fn serialize_none(self) -> Result {
        self.variant("Option", "None").serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        value.serialize(self.variant("Option", "Some"))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Result {
        value.serialize(self.variant(name, name))
    }

    fn serialize_unit_variant(self, name: Name, _: u32, variant: Name) -> Result {
        self.variant(name, variant).serialize_unit()
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result {
        value.serialize(self.variant(name, variant))
    }

    fn serialize_tuple_variant(self, name: Name, _: u32, variant: Name, len: usize) -> Result<Self> {
        self.variant(name, variant).serialize_tuple(len)
    }

    fn serialize_struct_variant(self, name: Name, _: u32, variant: Name, len: usize) -> Result<Self> {
        self.variant(name, variant).serialize_struct(variant, len)
    }

    fn is_human_readable(&self) -> bool {
        self.form == Form::Text
    }
}

/// Implements traits for the contents of a compound value. The value itself is reported at its end.
macro_rules! contents {
    ($trait:ident { $($methods:tt)* }) => {
        impl<F: FnMut(Part)> $trait for Walker<'_, F> {
            type Ok = ();
            type Error = postcard::Error;

            $($methods)*

            fn end(mut self) -> Result {
                self.report(self.kind, ());
                Ok(())
            }
        }
    };
    (by position: $($trait:ident::$method:ident),*) => {$(
        contents!($trait {
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
                self.position += 1;
                self.child(self.position, value)
            }
        });
    )*};
    (by name: $($trait:ident),*) => {$(
        contents!($trait {
            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result {
                self.kind = hash((self.kind, name));
                self.child(name, value)
            }

            fn skip_field(&mut self, name: Name) -> Result {
                self.kind = hash((self.kind, name));
                Ok(())
            }
        });
    )*};
}

contents!(by name: SerializeStruct, SerializeStructVariant);
contents!(by position:
    SerializeTuple::serialize_element, SerializeTupleStruct::serialize_field, SerializeTupleVariant::serialize_field
);
contents!(SerializeSeq {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        self.child((), value)
    }
});
contents!(SerializeMap {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result {
        self.position = fingerprint(key, self.form);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        self.child(self.position, value)
    }
});
