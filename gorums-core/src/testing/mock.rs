//! Building blocks for generated mocks.
//!
//! A mock has a field for each method of its service: a [`MockMethod`], [`MockOneWay`] or [`MockStream`],
//! which follows the test's script and records its requests. [`MockNodes`] serves several mocks on an
//! in-memory network.

mod journal;
mod method;
mod nodes;
mod one_way;
mod script;
mod stream;

pub use self::method::{Held, MockMethod};
pub use self::nodes::MockNodes;
pub use self::one_way::MockOneWay;
pub use self::stream::{HeldStream, MockStream};
