//! A default body treats its arguments as any `async fn` does.
#![deny(unused)]

use std::cell::RefCell;

use gorums::Status;
use serde::{Deserialize, Serialize};

thread_local! {
    static EVENTS: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The event that marks the end of a body.
const END: u8 = 0;

/// Records its number when it is dropped.
#[derive(Clone, Serialize, Deserialize)]
struct Guard(u8);

impl Drop for Guard {
    fn drop(&mut self) {
        record(self.0);
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Job {
    number: u8,
    first: Guard,
    second: Guard,
}

fn record(event: u8) {
    EVENTS.with_borrow_mut(|events| events.push(event));
}

fn finish(result: u8) -> u8 {
    record(END);
    result
}

/// Gives `Defaults` these methods as default bodies, and `Written` the same ones as an implementation.
macro_rules! twice {
    ($($method:item)*) => {
        #[gorums::service(codec = "cbor")]
        trait Jobs {
            $($method)*
        }

        struct Defaults;
        impl Jobs for Defaults {}

        struct Written;
        #[allow(clippy::toplevel_ref_arg, reason = "the pattern is under test")]
        impl Jobs for Written {
            $($method)*
        }
    };
}

twice! {
    async fn unused(&self, _: Guard, _named: Guard) -> Result<u8, Status> { Ok(finish(0)) }

    async fn one_field(&self, job: Job) -> Result<u8, Status> { Ok(finish(job.number)) }

    async fn destructured(&self, Job { second, .. }: Job, mut last: Guard) -> Result<u8, Status> {
        last.0 += 1;
        Ok(finish(second.0))
    }

    async fn borrowed(&self, ref job: Job, ref mut last: Guard) -> Result<u8, Status> {
        last.0 += 1;
        Ok(finish(job.number))
    }
}

/// Clippy must not report the statements that move the arguments into a default body.
#[gorums::service(codec = "cbor")]
trait Linted {
    #[deny(clippy::shadow_same, clippy::pedantic)]
    async fn length(&self, key: String, _hint: u8) -> Result<usize, Status> {
        Ok(key.len())
    }
}

/// Calls each method, and returns its result and its events.
async fn observe(service: impl Jobs) -> Vec<(u8, Vec<u8>)> {
    let job = || Job { number: 7, first: Guard(1), second: Guard(2) };
    let with_events = |result: Result<u8, Status>| (result.unwrap(), EVENTS.take());

    vec![
        with_events(service.unused(Guard(1), Guard(2)).await),
        with_events(service.one_field(job()).await),
        with_events(service.destructured(job(), Guard(3)).await),
        with_events(service.borrowed(job(), Guard(3)).await),
    ]
}

#[tokio::test]
async fn default_bodies_drop_their_arguments_as_implementations_do() {
    let written = observe(Written).await;

    let defaults = observe(Defaults).await;

    assert_eq!(defaults, written);
    assert_eq!(defaults[0].1, [END, 2, 1]);
}
