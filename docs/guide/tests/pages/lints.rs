//! Checks that the `clippy.toml` on the "Testing" page rejects every item that it lists, and allows the
//! recommended alternatives.

use std::fs;
use std::process::Command;

const MANIFEST: &str = r#"
[package]
name = "protocol"
edition = "2024"
[lib]
path = "lib.rs"
[dependencies]
tokio = { version = "1", features = ["fs", "rt", "time"] }
[workspace]
"#;

const ALLOWED: &str = "
pub async fn allowed() -> std::time::Duration {
    let start = tokio::time::Instant::now();
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    tokio::task::spawn_blocking(|| ()).await.unwrap();
    start.elapsed()
}";

/// Returns a statement that uses the disallowed item at `path`.
fn forbidden(path: &str) -> String {
    let name = path.rsplit("::").next().unwrap();
    let arguments = match name {
        _ if name.starts_with(char::is_uppercase) => return format!("let _: Option<{path}> = None;"),
        "now" => "",
        "elapsed" => "&std::time::UNIX_EPOCH",
        "spawn" => "|| ()",
        "scope" => "|_| ()",
        "sleep" => "Default::default()",
        "write" | "rename" | "copy" => r#""a", "b""#,
        _ => r#""a""#,
    };
    format!("drop({path}({arguments}));")
}

mod needs_unix_tools {
    use super::*;

    #[test]
    #[ignore = "needs clippy"]
    fn clippy_rejects_real_files_clocks_and_threads() {
        let blocks = include_str!("../../src/testing.md").split("```toml\n").skip(1);
        let mut blocks = blocks.map(|rest| rest.split_once("```").unwrap().0);
        let settings = blocks.find(|block| block.contains("disallowed-methods")).unwrap();
        let paths: Vec<_> = settings.split('"').skip(1).step_by(2).collect();
        let uses: Vec<_> = paths.iter().map(|path| forbidden(path)).collect();

        let directory = tempfile::tempdir().unwrap();
        let clippy = |code: &str| {
            for (name, text) in [("Cargo.toml", MANIFEST), ("clippy.toml", settings), ("lib.rs", code)] {
                fs::write(directory.path().join(name), text).unwrap();
            }

            let mut command = Command::new(env!("CARGO"));
            command
                .args(["clippy", "--offline", "--target-dir=target", "--", "-D", "warnings"])
                .current_dir(&directory);
            for variable in ["CLIPPY_CONF_DIR", "RUSTC_WRAPPER", "RUSTC_WORKSPACE_WRAPPER"] {
                command.env_remove(variable);
            }

            let output = command.output().unwrap();
            (output.status.success(), String::from_utf8(output.stderr).unwrap())
        };

        let (passes, output) = clippy(ALLOWED);
        assert!(passes, "{output}");
        assert!(!output.contains("warning"), "{output}");

        let (_, output) = clippy(&format!("pub fn forbidden() {{ {} }}", uses.join("\n")));

        assert!(paths.len() > 10);
        for path in paths {
            let is_rejected =
                |line: &str| line.contains("use of a disallowed") && line.contains(&format!("`{path}`"));
            assert!(output.lines().any(is_rejected), "{path}: {output}");
        }
    }
}
