//! Helpers for storing typed messages in the details of a gRPC status.

use gorums::{Code, Status};
use prost::Message;
use prost_types::Any;

use crate::proto::RpcStatus;

/// Creates a status that carries `detail` in its details.
pub fn attach(code: Code, text: String, type_url: &str, detail: &impl Message) -> Status {
    let any = Any { type_url: type_url.to_owned(), value: detail.encode_to_vec() };
    let details = RpcStatus { code: code as i32, message: text.clone(), details: vec![any] };
    Status::with_details(code, text, details.encode_to_vec().into())
}

/// Returns the message with this type URL from a status's details, or `None` if it is missing or malformed.
pub fn find<T: Message + Default>(status: &Status, type_url: &str) -> Option<T> {
    let details = RpcStatus::decode(status.details()).ok()?.details;
    let detail = details.iter().find(|any| any.type_url == type_url)?;
    T::decode(detail.value.as_slice()).ok()
}
