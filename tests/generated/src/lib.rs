//! Code generated from many kinds of `.proto` files. Compiling this crate is a test in itself; [the other
//! tests](../tests) run the code.
#![allow(missing_docs, clippy::pedantic, reason = "messages take their docs from the .proto files")]

/// Code generated from this crate's own `.proto` files.
pub mod own {
    include!(concat!(env!("OUT_DIR"), "/own/all.rs"));
}

impl gorums::Versioned for own::acme::storage::v1::Entry {
    type Version = Option<i64>;

    fn version(&self) -> Option<i64> {
        self.time.map(|time| time.seconds)
    }
}

impl std::fmt::Display for own::tail::Compacted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the log starts at {}", self.first)
    }
}

impl gorums::ServiceError for own::tail::Compacted {
    type Codec = gorums::Prost;
    const NAME: &str = "tail.Compacted";
}

/// Code generated from a file without gorums options, whose call types come from a builder setting.
pub mod converted {
    include!(concat!(env!("OUT_DIR"), "/unedited/all.rs"));
}

/// Code generated from files in editions 2023 and 2024.
pub mod editions {
    include!(concat!(env!("OUT_DIR"), "/editions/all.rs"));
}

/// The one editions file that cannot be compiled together with the others.
pub mod alone {
    include!(concat!(env!("OUT_DIR"), "/alone/all.rs"));
}

/// The editions files, converted to proto3.
pub mod classic {
    include!(concat!(env!("OUT_DIR"), "/classic/all.rs"));
}
