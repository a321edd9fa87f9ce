//! Lists the call kinds, call options and builder settings that gorums' own tests must cover. This module is
//! not part of the public API.
//!
//! Tests cannot match on the public types exhaustively, so these enums mirror them. Call kinds and options
//! are derived from their declarations. A new setting causes a compile error until it is listed.

mod settings;

pub use self::settings::{ConfigurationSetting, ServerSetting, SystemSetting};
pub use crate::link::calls::options::CallOption;
pub use crate::method::CallKind;
