//! Runs the guide's recipes with a paused clock, and captures what they print.

use std::cell::RefCell;
use std::error::Error;
use std::time::Duration;

use crate::Code;

/// The virtual time after which a recipe counts as stuck.
const PATIENCE: Duration = Duration::from_secs(600);

thread_local! {
    /// The lines captured by [`eprintln`](crate::eprintln).
    pub static PRINTED: RefCell<Vec<String>> = RefCell::default();
}

/// Replaces the standard macro, so that a test can check what a recipe reports.
#[macro_export]
macro_rules! eprintln {
    ($($argument:tt)*) => { $crate::trial::PRINTED.with_borrow_mut(|lines| lines.push(format!($($argument)*))) };
}

/// Returns the number of captured lines that contain `text`.
pub fn printed(text: &str) -> usize {
    PRINTED.with_borrow(|lines| lines.iter().filter(|line| line.contains(text)).count())
}

/// Runs `code` with a paused clock, and panics if it fails or gets stuck.
pub fn run(code: impl Future<Output = Result<(), Box<dyn Error>>>) {
    run_boxed(Box::pin(code));
}

fn run_boxed(code: Code<'_, Box<dyn Error>>) {
    PRINTED.take();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    let runtime = runtime.expect("failed to build the runtime");

    let result = runtime.block_on(async { tokio::time::timeout(PATIENCE, code).await });
    result.expect("the recipe is stuck").expect("the recipe failed");
}
