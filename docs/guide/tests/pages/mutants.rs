//! Checks that the guide's testing recipes catch the bugs that they claim to catch. `build/mutants.rs`
//! injects the bugs.
#![allow(clippy::pedantic, unreachable_pub, reason = "the code of the pages")]

include!(concat!(env!("OUT_DIR"), "/mutants.rs"));
