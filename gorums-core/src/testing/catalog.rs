//! Lists the call kinds, call options and builder settings that gorums' own simulation must cover. This
//! module is not part of the public API.
//!
//! Tests cannot match on the public types exhaustively, so these enums mirror them. Adding a call type,
//! option or setting causes a compile error until it is listed here, and then another until the simulation
//! generates it.

use crate::link::calls::options::CallOptions;
use crate::method::CallType;

/// Declares an enum, along with an `ALL` constant that lists its variants.
macro_rules! listed {
    ($(#[$attribute:meta])* $name:ident: $($variant:ident),+) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($variant),+
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant),+];
        }
    };
}

mod settings;

pub use self::settings::{ConfigurationSetting, ServerSetting, SystemSetting};

listed! {
    /// One variant per [`CallType`], plus one for `each` calls.
    CallKind: Rpc, Unicast, Multicast, QuorumCall, StreamingQuorumCall, Upload, QuorumUpload, Each
}

listed! {
    /// One variant per field of [`CallOptions`].
    CallOption: Timeout, Metadata, WaitForReady, Overflow, OrderKey, Retry, Mailbox, Essential
}

impl From<CallType> for CallKind {
    fn from(call_type: CallType) -> Self {
        match call_type {
            CallType::Rpc => Self::Rpc,
            CallType::Unicast => Self::Unicast,
            CallType::Multicast => Self::Multicast,
            CallType::QuorumCall => Self::QuorumCall,
            CallType::StreamingQuorumCall => Self::StreamingQuorumCall,
            CallType::Upload => Self::Upload,
            CallType::QuorumUpload => Self::QuorumUpload,
        }
    }
}

impl CallOption {
    /// Returns the options that are set.
    pub fn of(options: &CallOptions) -> impl Iterator<Item = Self> + use<> {
        let CallOptions { timeout, metadata, wait_for_ready, overflow, order_key, retry, mailbox, essential } =
            options;

        let all = [
            (Self::Timeout, timeout.is_some()),
            (Self::Metadata, metadata.is_some()),
            (Self::WaitForReady, wait_for_ready.is_some()),
            (Self::Overflow, overflow.is_some()),
            (Self::OrderKey, order_key.is_some()),
            (Self::Retry, retry.is_some()),
            (Self::Mailbox, mailbox.is_some()),
            (Self::Essential, essential.is_some()),
        ];
        all.into_iter().filter_map(|(option, is_set)| is_set.then_some(option))
    }
}
