//! Encodes the arguments of a multi-argument method as a tuple, in a single request.

use std::marker::PhantomData;

use bytes::Bytes;
use prost::Message;

use crate::codec::custom::{Codec, CodecError, Prost, custom, describe};
use crate::codec::fields::{FieldList, Fields};
use crate::codec::{Encoding, Format, MessageError};

/// Returns the protobuf format for a tuple of arguments.
pub const fn prost_arguments<T: FieldList<Labels>, Labels>() -> Format<T> {
    Format {
        encoding: Encoding::Measured { len: T::total_len, encode: |tuple, buf| tuple.write_all(buf) },
        open: |payload| {
            payload.open(|bytes| match Fields::<T, Labels>::decode(bytes) {
                Ok(fields) => Ok(fields.into_tuple()),
                Err(error) => Err(MessageError(error.to_string())),
            })
        },
        ..custom::<AsFields<Prost, Labels>, T>()
    }
}

/// Returns the format for a tuple of arguments that is encoded with codec `C`.
pub const fn custom_arguments<C, T, Form>() -> Format<T>
where
    T: Arguments<C, Form> + Tuple + Clone + Send + Sync + 'static,
{
    let mut format = custom::<T::Codec, T>();
    format.open = |payload| {
        payload.open(|bytes| T::Codec::decode_argument_tuple(bytes, T::LEN).map_err(describe::<T::Codec, T>))
    };
    format
}

/// A tuple of two or more arguments.
pub trait Tuple {
    const LEN: usize;
}

/// Implements [`Tuple`] for a tuple of the given types, and for each shorter tuple down to a pair.
macro_rules! tuples {
    ($last:ident) => {};
    ($first:ident $($rest:ident)+) => {
        impl<$first, $($rest),+> Tuple for ($first, $($rest),+) {
            const LEN: usize = [stringify!($first), $(stringify!($rest)),+].len();
        }
        tuples!($($rest)+);
    };
}

tuples!(A B C D E F G H I J K L);

/// A tuple that codec `C` can encode, either directly or, if `C` only supports protobuf messages, as
/// [`Fields`]. `Form` only distinguishes the two implementations, and is inferred by the compiler.
///
/// The trait is implemented on the tuple rather than the codec, so that compiler errors point at the
/// arguments.
#[diagnostic::on_unimplemented(
    message = "`{C}` cannot encode the arguments `{Self}`",
    label = "not supported by this codec",
    note = "derive the traits that the codec needs on each argument, such as `Serialize` and `Deserialize`"
)]
pub trait Arguments<C, Form>: Sized {
    type Codec: Codec<Self>;
}

/// Marks arguments that a codec encodes directly as a tuple.
#[derive(Debug)]
pub struct AsTuple;

/// An adapter that passes a tuple to codec `C` as a protobuf message.
#[derive(Debug)]
pub struct AsFields<C, Labels>(PhantomData<(C, Labels)>);

#[diagnostic::do_not_recommend]
impl<C: Codec<T>, T> Arguments<C, AsTuple> for T {
    type Codec = C;
}

#[diagnostic::do_not_recommend]
impl<C, T, Labels> Arguments<C, AsFields<C, Labels>> for T
where
    C: for<'a> Codec<Fields<'a, T, Labels>>,
    T: FieldList<Labels>,
{
    type Codec = AsFields<C, Labels>;
}

impl<C, T, Labels> Codec<T> for AsFields<C, Labels>
where
    C: for<'a> Codec<Fields<'a, T, Labels>>,
    T: FieldList<Labels>,
{
    const DECOMPRESSED_LEN: Option<fn(&[u8]) -> usize> =
        <C as Codec<Fields<'static, T, Labels>>>::DECOMPRESSED_LEN;
    const IS_PROTOBUF: bool = <C as Codec<Fields<'static, T, Labels>>>::IS_PROTOBUF;

    fn encode(tuple: &T) -> Result<Vec<u8>, CodecError> {
        C::encode(&Fields::of(tuple))
    }

    fn decode(bytes: &[u8]) -> Result<T, CodecError> {
        C::decode(bytes).map(Fields::into_tuple)
    }

    fn encoded_len(tuple: &T) -> Result<usize, CodecError> {
        C::encoded_len(&Fields::of(tuple))
    }

    fn decode_shared(bytes: Bytes) -> Result<T, CodecError> {
        C::decode_shared(bytes).map(Fields::into_tuple)
    }
}
