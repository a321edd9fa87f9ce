//! What postcard leaves out of a value, and may therefore get wrong without an error.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

/// The names of the enum variants in a value, and whether it skips fields.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outline {
    /// A sum of hashes, because the order of a hash map differs between copies.
    variants: u64,
    skips_fields: bool,
}

type Result<T = ()> = postcard::Result<T>;

impl Outline {
    /// `None` if the value's `Serialize` fails.
    pub(super) fn of(value: &impl Serialize) -> Option<Self> {
        let mut outline = Self::default();
        value.serialize(&mut outline).ok().map(|()| outline)
    }

    /// Whether `skip_serializing_if` has left out a field. postcard would read the next field in its place.
    pub(super) fn skips_fields(&self) -> bool {
        self.skips_fields
    }

    fn add_variant(&mut self, name: &str) -> &mut Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        self.variants = self.variants.wrapping_add(hasher.finish());
        self
    }
}

macro_rules! ignore {
    ($($method:ident($($argument:ty),*)),*) => {
        $(fn $method(self, $(_: $argument),*) -> Result { Ok(()) })*
    };
}

macro_rules! enter {
    ($($method:ident($($argument:ty),*)),*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<Self> { Ok(self) })*
    };
}

impl Serializer for &mut Outline {
    type Ok = ();
    type Error = postcard::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    ignore! {
        serialize_bool(bool), serialize_char(char), serialize_f32(f32), serialize_f64(f64),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_str(&str), serialize_bytes(&[u8]),
        serialize_none(), serialize_unit(), serialize_unit_struct(&'static str)
    }

    enter! {
        serialize_seq(Option<usize>), serialize_map(Option<usize>), serialize_tuple(usize),
        serialize_tuple_struct(&'static str, usize), serialize_struct(&'static str, usize)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, name: &str) -> Result {
        self.add_variant(name);
        Ok(())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        name: &str,
        value: &T,
    ) -> Result {
        value.serialize(self.add_variant(name))
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, name: &str, _: usize) -> Result<Self> {
        Ok(self.add_variant(name))
    }

    fn serialize_struct_variant(self, _: &str, _: u32, name: &str, _: usize) -> Result<Self> {
        Ok(self.add_variant(name))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements a trait for the parts of a compound value: each method visits its part.
macro_rules! parts {
    ($name:ident: $($method:ident($($key:ty)?)),* $(; $skip:ident)?) => {
        impl $name for &mut Outline {
            type Ok = ();
            type Error = postcard::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result {
                value.serialize(&mut **self)
            })*

            $(fn $skip(&mut self, _: &'static str) -> Result {
                self.skips_fields = true;
                Ok(())
            })?

            fn end(self) -> Result {
                Ok(())
            }
        }
    };
}

parts!(SerializeSeq: serialize_element());
parts!(SerializeTuple: serialize_element());
parts!(SerializeTupleStruct: serialize_field());
parts!(SerializeTupleVariant: serialize_field());
parts!(SerializeMap: serialize_key(), serialize_value());
parts!(SerializeStruct: serialize_field(&'static str); skip_field);
parts!(SerializeStructVariant: serialize_field(&'static str); skip_field);
