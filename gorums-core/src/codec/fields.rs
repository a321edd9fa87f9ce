//! Encodes a method's arguments as the fields of a protobuf message, numbered from 1.
//!
//! The encoding matches proto3: a `u64` is a `uint64`, an `Option` is `optional`, and a `Vec` is `repeated`.

use std::any::Any;
use std::borrow::Cow;
use std::marker::PhantomData;

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{DecodeContext, WireType, skip_field};
use prost::{DecodeError, Message};

/// A protobuf message whose fields are the elements of tuple `T`. `Labels` lists the label of each [`Field`].
#[allow(missing_debug_implementations, reason = "only codecs see it")]
pub struct Fields<'a, T: Clone, Labels>(Cow<'a, T>, PhantomData<fn() -> Labels>);

impl<'a, T: Clone, Labels> Fields<'a, T, Labels> {
    pub(super) fn of(tuple: &'a T) -> Self {
        Self(Cow::Borrowed(tuple), PhantomData)
    }

    pub(super) fn into_tuple(self) -> T {
        self.0.into_owned()
    }
}

impl<T: Clone + Default, Labels> Default for Fields<'_, T, Labels> {
    fn default() -> Self {
        Self(Cow::Owned(T::default()), PhantomData)
    }
}

impl<T: FieldList<Labels>, Labels> Message for Fields<'_, T, Labels> {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.0.write_all(buf);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.0.to_mut().read_one(tag, Input { wire_type, buf, ctx })
    }

    fn encoded_len(&self) -> usize {
        self.0.total_len()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// The decoder's state, positioned at a field's value.
pub struct Input<'a, B> {
    wire_type: WireType,
    buf: &'a mut B,
    ctx: DecodeContext,
}

/// A tuple of [`Field`]s.
pub trait FieldList<Labels>: Clone + Default + Send + Sync + 'static {
    fn write_all(&self, buf: &mut impl BufMut);

    fn total_len(&self) -> usize;

    /// Reads the field with the given tag, or skips it if it is unknown.
    fn read_one(&mut self, tag: u32, input: Input<'_, impl Buf>) -> Result<(), DecodeError>;
}

/// Implements [`FieldList`] for the tuple in brackets, and for each longer tuple formed by appending the
/// remaining elements.
macro_rules! field_lists {
    ([$($index:tt $field:ident $label:ident),+] $(, $($rest:tt)+)?) => {
        impl<$($field: Field<$label>, $label),+> FieldList<($($label,)+)> for ($($field,)+) {
            fn write_all(&self, buf: &mut impl BufMut) {
                $(self.$index.write($index + 1, buf);)+
            }

            fn total_len(&self) -> usize {
                [$(self.$index.field_len($index + 1)),+].iter().sum()
            }

            fn read_one(&mut self, tag: u32, input: Input<'_, impl Buf>) -> Result<(), DecodeError> {
                match tag.checked_sub(1) {
                    $(Some($index) => self.$index.read(input),)+
                    _ => skip_field(input.wire_type, tag, input.buf, input.ctx),
                }
            }
        }

        field_lists!(@longer [$($index $field $label),+] $($($rest)+)?);
    };
    (@longer [$($list:tt)+] $index:tt $field:ident $label:ident $($rest:tt)*) => {
        field_lists!([$($list)+, $index $field $label] $($rest)*);
    };
    (@longer [$($list:tt)+]) => {};
}

field_lists!([0 A LA, 1 B LB], 2 C LC, 3 D LD, 4 E LE, 5 F LF, 6 G LG, 7 H LH, 8 I LI, 9 J LJ, 10 K LK, 11 L LL);

/// A type that can be a protobuf field. `Label` only distinguishes the three implementations, and is inferred
/// by the compiler.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be one of several arguments, because it is not a protobuf field",
    label = "not a protobuf field",
    note = "use a prost message, a scalar such as `u64` or `String`, or an `Option` or a `Vec` of one of these",
    note = "or choose a codec for serde types: `#[gorums::service(codec = \"cbor\")]`",
    note = "protobuf has no `usize` or `isize`; use `u64` or `i64` instead"
)]
pub trait Field<Label>: Clone + Default + Send + Sync + 'static {
    fn write(&self, tag: u32, buf: &mut impl BufMut);

    fn field_len(&self, tag: u32) -> usize;

    fn read(&mut self, input: Input<'_, impl Buf>) -> Result<(), DecodeError>;
}

/// The label of a field that has exactly one value.
#[derive(Debug)]
pub struct Singular;

/// The label of an `optional` field.
#[derive(Debug)]
pub struct Optional;

/// The label of a `repeated` field.
#[derive(Debug)]
pub struct Repeated;

type One<T> = T;

/// Evaluates `$call` using the `prost::encoding` functions for the type of `$value`, which is a [`One`] or a
/// `Vec`.
///
/// prost also implements `Message` for scalars, by treating them as wrapper messages. Traits cannot tell the
/// two apart, so this compares type ids, which is free in an optimized build.
macro_rules! by_type {
    ($value:ident.$cast:ident::<$shape:ident>() => $call:expr) => {{
        #[allow(unused_imports, reason = "each call uses one of them")]
        use prost::encoding::message::{
            encode, encode_repeated, encoded_len, encoded_len_repeated, merge, merge_repeated,
        };
        by_type!(@each $value $cast $shape $call, encode_packed encoded_len_packed:
            bool [bool], u32 [uint32], u64 [uint64], i32 [int32], i64 [int64], f32 [float], f64 [double]);
        by_type!(@each $value $cast $shape $call, encode_repeated encoded_len_repeated:
            String [string], Vec<u8> [bytes], Bytes [bytes]);
        $call
    }};
    (@each $value:ident $cast:ident $shape:ident $call:expr, $encode_all:ident $len_all:ident:
        $($scalar:ty [$module:ident]),+) => {
        $(if let Some($value) = <dyn Any>::$cast::<$shape<$scalar>>($value) {
            #[allow(unused_imports, reason = "each call uses one of them")]
            use prost::encoding::$module::{
                $encode_all as encode_repeated, $len_all as encoded_len_repeated, encode, encoded_len, merge,
                merge_repeated,
            };
            return $call;
        })+
    };
}

fn write_value<M: Message + 'static>(tag: u32, value: &M, buf: &mut impl BufMut) {
    by_type!(value.downcast_ref::<One>() => encode(tag, value, buf));
}

fn value_len<M: Message + 'static>(tag: u32, value: &M) -> usize {
    by_type!(value.downcast_ref::<One>() => encoded_len(tag, value))
}

/// Returns whether `value` is a scalar with its default value, which proto3 omits.
fn is_left_out<M: Message + 'static>(value: &M) -> bool {
    let any: &dyn Any = value;
    let is_number = any.is::<u32>() || any.is::<u64>() || any.is::<i32>() || any.is::<i64>();
    let is_float = any.is::<f32>() || any.is::<f64>();
    let is_string = any.is::<String>() || any.is::<Vec<u8>>() || any.is::<Bytes>();
    (is_number || is_float || is_string || any.is::<bool>()) && value.encoded_len() == 0
}

#[diagnostic::do_not_recommend]
impl<M: Message + Clone + Default + 'static> Field<Singular> for M {
    fn write(&self, tag: u32, buf: &mut impl BufMut) {
        if !is_left_out(self) {
            write_value(tag, self, buf);
        }
    }

    fn field_len(&self, tag: u32) -> usize {
        if is_left_out(self) { 0 } else { value_len(tag, self) }
    }

    fn read(&mut self, Input { wire_type, buf, ctx }: Input<'_, impl Buf>) -> Result<(), DecodeError> {
        let value = self;
        by_type!(value.downcast_mut::<One>() => merge(wire_type, value, buf, ctx))
    }
}

#[diagnostic::do_not_recommend]
impl<M: Message + Clone + Default + 'static> Field<Optional> for Option<M> {
    fn write(&self, tag: u32, buf: &mut impl BufMut) {
        if let Some(value) = self {
            write_value(tag, value, buf);
        }
    }

    fn field_len(&self, tag: u32) -> usize {
        self.as_ref().map_or(0, |value| value_len(tag, value))
    }

    fn read(&mut self, input: Input<'_, impl Buf>) -> Result<(), DecodeError> {
        <M as Field<Singular>>::read(self.get_or_insert_default(), input)
    }
}

#[diagnostic::do_not_recommend]
impl<M: Message + Clone + Default + 'static> Field<Repeated> for Vec<M> {
    fn write(&self, tag: u32, buf: &mut impl BufMut) {
        let values = self;
        by_type!(values.downcast_ref::<Vec>() => encode_repeated(tag, values, buf));
    }

    fn field_len(&self, tag: u32) -> usize {
        let values = self;
        by_type!(values.downcast_ref::<Vec>() => encoded_len_repeated(tag, values))
    }

    fn read(&mut self, Input { wire_type, buf, ctx }: Input<'_, impl Buf>) -> Result<(), DecodeError> {
        let values = self;
        by_type!(values.downcast_mut::<Vec>() => merge_repeated(wire_type, values, buf, ctx))
    }
}
