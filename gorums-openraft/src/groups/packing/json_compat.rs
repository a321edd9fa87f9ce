//! Serializes unit structs as null, and bytes as a list of numbers, as JSON does.
//!
//! `MessagePack` encodes a unit struct as an empty list, which an untagged enum does not recognize. An
//! untagged enum may also mistake bytes for a string.

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

/// Wraps a value or a serializer to apply a [`Rewrite`].
pub(super) struct LikeJson<T>(pub(super) T, pub(super) Rewrite);

/// Selects which values are written in their JSON form. This is not a type parameter, because every
/// `Serialize` impl would then be compiled once per choice.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rewrite {
    Nothing,
    UnitStructs,
    /// Also writes bytes as a list, which can double their size.
    UnitStructsAndBytes,
}

impl<T: Serialize + ?Sized> Serialize for LikeJson<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(LikeJson(serializer, self.1))
    }
}

type Name = &'static str;

macro_rules! scalars {
    ($($method:ident($($argument:ident: $type:ty),*)),*) => {$(
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument),*)
        }
    )*};
}

macro_rules! newtypes {
    ($($method:ident($($argument:ident: $type:ty),*)),*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $($argument: $type,)* value: &T) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument,)* &LikeJson(value, self.1))
        }
    )*};
}

macro_rules! compounds {
    ($($method:ident($($argument:ident: $type:ty),*) -> $compound:ident;)*) => {$(
        type $compound = LikeJson<S::$compound>;

        fn $method(self, $($argument: $type),*) -> Result<Self::$compound, S::Error> {
            Ok(LikeJson(self.0.$method($($argument),*)?, self.1))
        }
    )*};
}

impl<S: Serializer> Serializer for LikeJson<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    scalars! {
        serialize_bool(value: bool), serialize_char(value: char), serialize_str(value: &str),
        serialize_i8(value: i8), serialize_i16(value: i16), serialize_i32(value: i32), serialize_i64(value: i64),
        serialize_u8(value: u8), serialize_u16(value: u16), serialize_u32(value: u32), serialize_u64(value: u64),
        serialize_i128(value: i128), serialize_u128(value: u128), serialize_f32(value: f32), serialize_f64(value: f64),
        serialize_none(), serialize_unit(), serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    newtypes! {
        serialize_some(), serialize_newtype_struct(name: Name),
        serialize_newtype_variant(name: Name, index: u32, variant: Name)
    }

    compounds! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct;
        serialize_struct(name: Name, len: usize) -> SerializeStruct;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant;
    }

    fn serialize_unit_struct(self, name: Name) -> Result<S::Ok, S::Error> {
        if self.1 == Rewrite::Nothing { self.0.serialize_unit_struct(name) } else { self.0.serialize_unit() }
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<S::Ok, S::Error> {
        if self.1 == Rewrite::UnitStructsAndBytes {
            self.0.collect_seq(bytes)
        } else {
            self.0.serialize_bytes(bytes)
        }
    }

    fn is_human_readable(&self) -> bool {
        true
    }
}

/// Implements a trait for the parts of a compound value: each method wraps its part.
macro_rules! parts {
    ($trait:ident: $($method:ident($($key:ident)?)),*) => {
        impl<S: $trait> $trait for LikeJson<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), S::Error> {
                self.0.$method($($key,)? &LikeJson(value, self.1))
            })*

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    };
}

parts!(SerializeSeq: serialize_element());
parts!(SerializeTuple: serialize_element());
parts!(SerializeTupleStruct: serialize_field());
parts!(SerializeTupleVariant: serialize_field());
parts!(SerializeMap: serialize_key(), serialize_value());
parts!(SerializeStruct: serialize_field(key));
parts!(SerializeStructVariant: serialize_field(key));
