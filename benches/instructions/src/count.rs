//! Counts instructions by running this program again under Valgrind.

use std::process::{Command, Output};

/// The subcommand that makes this program run a single operation.
pub(crate) const COMMAND: &str = "operation";

/// glibc picks its `memcpy` implementation based on the CPU. These tunables make it pick the same one on
/// every machine.
const GLIBC_TUNABLES: &str =
    "glibc.cpu.hwcaps=-AVX512F,-AVX512VL,-AVX2,-AVX2_Usable,-AVX_Fast_Unaligned_Load,-ERMS,-FSRM";

/// Returns everything besides the code that affects the counts: the tool versions and the architecture.
pub(crate) fn tools() -> Result<Vec<String>, String> {
    let version = |program: &str| {
        let output = output(Command::new(program).arg("--version"))?;
        Ok::<_, String>(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let valgrind = version("valgrind").map_err(|error| format!("{error}; install valgrind"))?;
    Ok(vec![version("rustc")?, valgrind, std::env::consts::ARCH.to_owned()])
}

/// Runs `operation` the given number of times in a child process. Returns the instruction count and the
/// process's standard output.
pub(crate) fn run(operation: &str, times: u64) -> Result<(u64, String), String> {
    let program =
        std::env::current_exe().map_err(|error| format!("cannot locate the current executable: {error}"))?;
    let mut valgrind = Command::new("valgrind");
    valgrind
        .args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"])
        .arg(program)
        .args([COMMAND, operation, &times.to_string()])
        .env("GLIBC_TUNABLES", GLIBC_TUNABLES);
    let output = output(&mut valgrind)?;

    // Valgrind reports the total on a line such as `==1== I refs: 1,234`.
    let text = String::from_utf8_lossy(&output.stderr);
    let line = text.lines().find_map(|line| line.split_once('I')?.1.trim().strip_prefix("refs:"));
    let count = line.and_then(|count| count.trim().replace(',', "").parse().ok());
    let count = count.ok_or_else(|| format!("no instruction count in valgrind's output:\n{text}"))?;
    Ok((count, String::from_utf8_lossy(&output.stdout).into_owned()))
}

fn output(command: &mut Command) -> Result<Output, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|error| format!("cannot run {program}: {error}"))?;
    if output.status.success() {
        return Ok(output);
    }
    Err(format!("{program} failed:\n{}", String::from_utf8_lossy(&output.stderr)))
}
