//! The building blocks of generated services.
//!
//! You need them only to write a service by hand, or code that works with any service. A [`Method`] holds the
//! name, [`CallType`] and message types of one method. A [`Service`] registers its handlers in [`Methods`].
//! The generated client traits extend [`QuorumTarget`] and [`NodeTarget`].

pub use gorums_core::{
    CallType, Initiator, MessageId, Method, Methods, NodeTarget, QuorumTarget, Service, UploadMethod,
};
