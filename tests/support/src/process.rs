//! Child processes that do not outlive their test.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;

/// A child process that is killed on drop, even if it was stopped with SIGSTOP.
#[derive(Debug)]
pub struct Process {
    /// The underlying handle, for access to the process id and pipes.
    pub child: Child,
}

impl Process {
    /// Starts a command.
    pub fn spawn(command: &mut Command) -> Self {
        Self { child: command.spawn().unwrap() }
    }

    /// Starts a command with stdin, stdout and stderr piped.
    pub fn spawn_piped(command: &mut Command) -> Self {
        Self::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    /// Reads the next line from stdout, without trailing whitespace. At the end of the output, the result is
    /// empty.
    pub fn line(&mut self) -> String {
        let stdout = self.child.stdout.as_mut().expect("stdout must be piped");

        // A larger buffer would swallow the output that follows this line.
        let mut reader = BufReader::with_capacity(1, stdout);
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();

        line.trim_end().to_owned()
    }

    /// Waits for the next line on stdout, and panics unless it is `expected`.
    #[must_use]
    #[track_caller]
    pub fn expect_line(mut self, expected: &str) -> Self {
        assert_eq!(self.line(), expected);
        self
    }

    /// Waits for a line on stderr that contains `text`, and discards all further output there.
    #[track_caller]
    pub fn wait_for_log(&mut self, text: &str) {
        let stderr = self.child.stderr.take().expect("stderr must be piped");
        let mut log = BufReader::new(stderr);

        let is_logged = (&mut log).lines().any(|line| line.unwrap().contains(text));
        assert!(is_logged, "the process exited without logging {text:?}");

        // Keep draining stderr, or the process would block once the pipe is full.
        thread::spawn(move || io::copy(&mut log, &mut io::sink()));
    }

    /// Sends a Unix signal, given by its name without `SIG`, such as `TERM`.
    #[track_caller]
    pub fn signal(&self, name: &str) {
        // The shell's builtin is available even on systems without a `kill` executable.
        let kill = format!("kill -{name} {}", self.child.id());
        let status = Command::new("sh").args(["-c", &kill]).status().unwrap();
        assert!(status.success(), "`{kill}` failed");
    }

    /// Closes stdin, and waits for the process to exit.
    pub fn wait(&mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }

    /// Kills the process, and waits for it to exit.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
