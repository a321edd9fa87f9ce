//! The report that a failed simulation shows to the user.

use std::fmt::{self, Write};
use std::path::{Path, PathBuf};

use super::diagram;
use super::reduction::Reduction;
use super::run::{Run, Runner};
use super::shrink::{Shrunk, shrink};
use super::trace::Trace;
use super::twins::describe_audiences;
use super::world::{FaultRecord, Problem};

/// The number of matching lines shown before the point where two traces diverge.
const CONTEXT_LINES: usize = 5;

/// A simulation failure. Printing it shows the seed, the reason, the faults that matter, a command to
/// reproduce the run, and the path to its diagram.
#[derive(Clone, thiserror::Error)]
#[error("{}", .0.printed)]
pub struct Failure(Box<Details>);

#[derive(Clone, Default)]
struct Details {
    seed: Option<u64>,
    reason: String,
    faults: Vec<String>,
    command: Option<String>,
    trace: Trace,
    diagram: Option<PathBuf>,
    /// The full report, which includes the fields above.
    printed: String,
}

impl Failure {
    /// Reruns a failed run to check that it is reproducible, and then shrinks it unless it was already
    /// shrunk.
    pub(super) fn of_run(runner: &Runner, run: Run, shrinks: bool) -> Self {
        if run.problem.as_ref().is_some_and(|problem| problem.kind == Problem::TOO_SLOW) {
            return Self::new(run, "");
        }

        let rerun = runner.run(run.seed, run.reduction.clone());
        if rerun.trace.fingerprint() != run.trace.fingerprint() {
            let remark = format!("The seed is not reproducible. {}\n", divergence(&run.trace, &rerun.trace));
            return Self::new(run, &remark);
        }
        if !shrinks || run.reduction.is_shrunk() {
            return Self::new(run, "");
        }

        let drawn = run.faults.len();
        let Shrunk { run, attempts, has_given_up } = shrink(runner, run, test_name().as_deref());

        let whose = if run.reduction.exploration.is_some() { "exploring run's" } else { "seed's" };
        let mut remark = match drawn - run.faults.len() {
            0 => String::new(),
            others => format!("It also fails without the {whose} other {others} faults.\n"),
        };
        if has_given_up {
            let advice = "some of these faults may not matter, so read the last ones first";
            remark = format!("{remark}Shrinking gave up after {attempts} attempts: {advice}.\n");
        }

        Self::new(run, &remark)
    }

    /// Creates the failure for two runs of the same seed that produced different traces.
    pub(super) fn of_divergence(mut run: Run, rerun: &Run) -> Self {
        let text = format!("the seed is not reproducible. {}", divergence(&run.trace, &rerun.trace));
        run.problem = Some(Problem::new("divergence", text));
        Self::new(run, "")
    }

    /// Creates a failure of the sweep as a whole, which no single seed caused.
    pub(super) fn of_sweep(reason: String) -> Self {
        Self(Box::new(Details { printed: reason.clone(), reason, ..Details::default() }))
    }

    fn new(run: Run, remark: &str) -> Self {
        let seed = run.seed;
        let test = test_name();
        let reason = run.problem.as_ref().map_or_default(|problem| problem.text.clone());
        let faults = fault_lines(&run);

        let mut command = format!("GORUMS_SEED={seed} ");
        if run.reduction != Reduction::default() {
            command = format!("{command}GORUMS_FAULTS={} ", run.reduction);
        }
        command.push_str(&super::program::command().unwrap_or_else(|| cargo_command(test.as_deref())));

        let (files, diagram) = save(&run, test.as_deref());
        let mut printed = format!("seed {seed} failed after {:.3?}: {reason}\n\n", run.trace.now);
        printed.push_str(if faults.is_empty() { "The nemesis injected no faults.\n" } else { "Faults:\n" });
        for fault in &faults {
            // Writing to a string cannot fail.
            let _ = writeln!(printed, "  {fault}");
        }

        let twins = twin_lines(&run);
        let printed = format!("{printed}{remark}{twins}\nrepeat:  {command}\n{files}");

        Self(Box::new(Details {
            seed: Some(seed),
            reason,
            faults,
            command: Some(command),
            trace: run.trace,
            diagram,
            printed,
        }))
    }

    /// The lowest failing seed. `None` if all seeds passed but the sweep [checked
    /// nothing](super::Simulation), or [never reached](super::Simulation::must_reach) a state.
    pub fn seed(&self) -> Option<u64> {
        self.0.seed
    }

    /// What went wrong, such as a panic message.
    pub fn reason(&self) -> &str {
        &self.0.reason
    }

    /// The nemesis faults that remain after any shrinking, one per line.
    pub fn faults(&self) -> &[String] {
        &self.0.faults
    }

    /// The shell command that reproduces the run.
    pub fn command(&self) -> Option<&str> {
        self.0.command.as_deref()
    }

    /// The trace of the run with the remaining [faults](Self::faults).
    pub fn trace(&self) -> &Trace {
        &self.0.trace
    }

    /// The HTML file with the sequence diagram, if it could be written.
    pub fn diagram(&self) -> Option<&Path> {
        self.0.diagram.as_deref()
    }
}

/// Delegates to `Display`, so that `unwrap` prints a readable report.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn fault_lines(run: &Run) -> Vec<String> {
    let mut faults: Vec<_> = run.faults.iter().collect();
    faults.sort_by_key(|(_, fault)| fault.start);
    let line = |(number, FaultRecord { start, end, text, .. }): (_, &FaultRecord)| {
        let [start, end] = [start, end].map(|time| format!("{:.3}", time.as_secs_f64()));
        let times = if start == end { start } else { format!("{start} to {end}") };
        format!("#{number} {times} s: {text}")
    };
    faults.into_iter().map(line).collect()
}

/// Returns a paragraph that says who heard which twin, or nothing if the run has no twins.
fn twin_lines(run: &Run) -> String {
    let lines: Vec<_> = run.twins.iter().flat_map(|copies| describe_audiences(&run.trace, *copies)).collect();
    if lines.is_empty() { String::new() } else { format!("\nTwins:\n  {}\n", lines.join("\n  ")) }
}

/// Describes the first line at which the traces of two runs differ.
fn divergence(first: &Trace, second: &Trace) -> String {
    let common = first.common_events(second);
    let context: Vec<_> =
        (common.saturating_sub(CONTEXT_LINES)..common).filter_map(|at| first.line_at(at)).collect();
    let context = context.join("\n          ");

    let [first, mut second] =
        [first, second].map(|trace| trace.line_at(common).unwrap_or_else(|| "(the end)".into()));
    if first == second {
        second.push_str(" (differs in bytes that are not shown)");
    }

    format!(
        "Two runs diverge at line {} of their traces:\n  both:   {context}\n  first:  {first}\n  second: \
         {second}\nLook for a `select!` without `biased;`, a `watch` channel with several receivers, a \
         `HashMap`, a thread, a real file left by an earlier run, or system time or randomness. \
         RUSTFLAGS=\"--cfg tokio_unstable\" makes the first two deterministic.",
        common + 1
    )
}

/// Returns the name of the current test, which the test harness uses as the thread name.
pub(super) fn test_name() -> Option<String> {
    std::thread::current().name().filter(|name| *name != "main").map(str::to_owned)
}

/// Returns the command that runs the current test, inferred from Cargo's environment variables.
fn cargo_command(test: Option<&str>) -> String {
    let flags = if cfg!(tokio_unstable) { "RUSTFLAGS=\"--cfg tokio_unstable\" " } else { "" };
    let is_release = build_directory().is_some_and(|directory| directory.ends_with("release"));
    let mut command = format!("{flags}cargo test{}", if is_release { " --release" } else { "" });

    if let Ok(package) = std::env::var("CARGO_PKG_NAME") {
        command = format!("{command} -p {package}");
    }
    if let Some(target) = integration_test() {
        command = format!("{command} --test {target}");
    }

    match test {
        Some(test) => format!("{command} -- --include-ignored --nocapture --exact {test}"),
        None => command,
    }
}

/// Returns the name of the running test binary, if it was built from the `tests` directory.
fn integration_test() -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let (name, _hash) = program.file_stem()?.to_str()?.rsplit_once('-')?;
    let source = Path::new(&std::env::var_os("CARGO_MANIFEST_DIR")?).join("tests").join(name);
    (source.with_extension("rs").exists() || source.join("main.rs").exists()).then(|| name.to_owned())
}

/// Returns the Cargo profile directory, such as `target/debug`, if this is a test built by Cargo.
fn build_directory() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    Some(program.parent().filter(|directory| directory.ends_with("deps"))?.parent()?.to_owned())
}

/// Writes a run's diagram and trace to the `simulations` directory in Cargo's build directory.
///
/// Returns a message with their paths or the write error, and the diagram's path if both files were written.
pub(super) fn save(run: &Run, test: Option<&str>) -> (String, Option<PathBuf>) {
    let directory = build_directory().unwrap_or_else(std::env::temp_dir).join("simulations");
    let test = test.unwrap_or("simulation");

    // The fingerprint distinguishes several simulations in the same test.
    let stem = test.replace(|c: char| !c.is_alphanumeric(), "_");
    let name = format!("{stem}-{}-{:04x}", run.seed, run.trace.fingerprint() as u16);
    let diagram = directory.join(format!("{name}.html"));
    let trace = directory.join(format!("{name}.txt"));

    let mut summary = run.problem.as_ref().map_or("The run passed.", |problem| &problem.text).to_owned();
    if !run.faults.is_empty() {
        summary = format!("{summary}\n\nFaults:\n  {}", fault_lines(run).join("\n  "));
    }
    summary = format!("{summary}\n{}", twin_lines(run));
    let culprit = run.problem.as_ref().and_then(|problem| problem.operation);
    let page = diagram::page(&run.trace, &format!("{test}, seed {}", run.seed), &summary, culprit);

    let written = std::fs::create_dir_all(&directory)
        .and_then(|()| std::fs::write(&diagram, page))
        .and_then(|()| std::fs::write(&trace, run.trace.to_string()));
    match written {
        Ok(()) => (format!("diagram: {}\ntrace:   {}", diagram.display(), trace.display()), Some(diagram)),
        Err(error) => (format!("{} could not be written: {error}", diagram.display()), None),
    }
}
