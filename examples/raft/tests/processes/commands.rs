//! Runs every command with valid and invalid arguments. None may panic, and the exit codes must match the
//! README.

use crate::cluster::{Processes, program, run, run_command};

/// Returns the subcommands listed in a command's help.
fn subcommands(command: &[&str]) -> Vec<String> {
    let help = run(command.iter().chain(&["--help"]));
    assert_eq!(help.code, Some(0), "{help:?}");

    let commands = help.out.lines().skip_while(|line| *line != "Commands:").skip(1);
    let names = commands.take_while(|line| !line.is_empty()).filter(|line| !line.starts_with("   "));
    names.filter_map(|line| line.split_whitespace().next().map(str::to_owned)).collect()
}

#[cfg(target_os = "linux")]
#[test]
fn unwritable_stdout_fails_reads_but_not_writes() {
    let cluster = Processes::start("full-stdout", 1, 0, |_| Vec::new());

    for (line, code) in [("put k v", 0), ("get k", 1), ("get-file k -", 1), ("status", 1), ("watch", 1)] {
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let mut command = program();
        command.args(["--nodes", &cluster.nodes(), "--timeout=30s"]).args(line.split(' ')).stdout(full);

        let run = run_command(&mut command);

        assert_eq!(run.code, Some(code), "{line}: {run:?}");
        assert_eq!(run.err.matches("No space left on device").count(), 1, "{line}: {run:?}");
    }
}

#[test]
fn bench_leaves_other_keys_alone() {
    let cluster = Processes::start("bench-keys", 1, 0, |_| Vec::new());
    cluster.ok(&["put", "bench/0", "mine", "--timeout=30s"]);

    cluster.ok(&["bench", "--duration=50ms", "--keys=1", "--reads=0", "--timeout=30s"]);

    assert_eq!(cluster.ok(&["get", "bench/0"]), "mine (revision 1)\n");
}

#[test]
fn every_command_handles_valid_and_invalid_arguments() {
    let mut cluster = Processes::start("commands", 3, 2, |_| Vec::new());
    let leader = cluster.leader();
    cluster.spawn(4);

    let other = (leader % 3 + 1).to_string();
    let fourth = format!("4={}", cluster.addresses[3]);
    let dead = format!("5={}", cluster.addresses[4]);
    let elsewhere = format!("1={}", cluster.addresses[4]);
    let long = "k".repeat(5_000);

    let mut called = Vec::new();
    for (line, code, expected) in [
        ("put k v", 0, "ok, revision 1"),
        ("put k", 2, "<VALUE>"),
        (&format!("put {long} v"), 1, "exceeds the limit of"),
        ("get k", 0, "v (revision 1)"),
        ("get k --consistency stale", 0, ""),
        ("get k --consistency fast", 2, "linearizable"),
        ("cas k --expect v w", 0, "ok, revision 2"),
        ("cas k --expect v x", 4, "not swapped: the value is w"),
        ("cas k x", 4, "not swapped: the value is w"),
        ("cas missing --expect v x", 4, "not swapped: no value"),
        ("get missing", 4, "no value"),
        ("get k --timeout 1000", 2, "write `1000ms`"),
        ("cas", 2, "<KEY>"),
        ("delete k", 0, "deleted"),
        ("delete", 2, "<KEY>"),
        ("watch --count 0", 0, "watching after revision 3"),
        ("watch --count many", 2, "many"),
        ("put-file k -", 0, "ok, revision 4"),
        ("put-file k missing", 1, "cannot read missing"),
        ("put-file k /dev/zero", 1, "exceeds the limit of 1 MiB"),
        ("get-file k -", 0, ""),
        ("get-file k missing/file", 1, "cannot write missing/file"),
        ("get-file missing -", 4, "has no value"),
        ("status", 0, "leader"),
        ("status now", 2, "now"),
        ("health", 0, "leads in term"),
        ("health now", 2, "now"),
        ("compact", 0, "asked"),
        ("compact all", 2, "all"),
        ("bench --duration 200ms --clients 2 --keys 10", 0, "failed  0"),
        ("bench --clients 0", 2, "0"),
        ("serve --id one", 2, "one"),
        ("serve --id 1 --data unused --election-timeout 1000", 2, "missing unit"),
        ("serve", 2, "--id"),
        ("recover", 2, "--address"),
        ("recover --data missing --address a:1", 1, "log.redb not found"),
        ("local --size 0", 2, "0"),
        ("local --size 1 -e status", 0, "node  address"),
        ("member voters 1,2,3", 0, "changed"),
        ("member voters 1,2,x", 2, "x"),
        ("member voters", 2, "<IDS>"),
        ("member voters 1,2,9", 1, "node 9 is not a member"),
        ("member promote 4", 1, "node 4 is not a member"),
        (&format!("member add {fourth}"), 0, "node 4 has caught up"),
        ("member add 4", 2, "id=host:port"),
        (&format!("member add {elsewhere}"), 1, "is already a member"),
        (&format!("member add {dead} --timeout 3s"), 3, ""),
        ("transfer 4", 1, "node 4 is not a voter"),
        ("transfer 9", 1, "node 9 is not a member"),
        ("transfer", 2, "<NODE>"),
        ("member promote 5", 1, "node 5 is unresponsive"),
        ("member promote 4", 0, "node 4 votes"),
        ("member promote", 2, "<NODE>"),
        ("member remove 5", 0, "node 5 is out"),
        ("member voters 1,2,3,4 --force", 0, "changed"),
        ("member remove 4", 0, "node 4 is out"),
        ("member remove all", 2, "all"),
        ("member replace 1", 2, "<ID=HOST:PORT>"),
        (&format!("transfer {other}"), 0, "asked"),
        ("nothing", 2, "nothing"),
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let run = cluster.run(&words);

        assert_eq!(run.code, Some(code), "{line}: {run:?}");
        assert!(run.out.contains(expected) || run.err.contains(expected), "{line}: {run:?}");
        assert!(!run.err.contains("panicked"), "{line}: {run:?}");

        let command = words[..2.min(words.len())].join(" ");
        called.push((command, code == 0));
    }

    let compacted = cluster.run(&["compact"]);
    assert_eq!(compacted.out, "asked\n", "{compacted:?}");
    assert!(compacted.err.contains("may free no space"), "{compacted:?}");

    // These commands are tested elsewhere, so count them as covered. Here, `serve` has already started the
    // cluster, `init` would fail on it, `recover` would disband it, and `member replace` would remove a node.
    called.extend(
        ["serve", "init", "recover", "member replace", "help", "member help"]
            .map(|command| (command.to_owned(), true)),
    );

    let top = subcommands(&[]).into_iter().filter(|command| command != "member");
    let all: Vec<_> =
        top.chain(subcommands(&["member"]).iter().map(|command| format!("member {command}"))).collect();
    assert!(all.len() > 15, "{all:?}");
    for command in all {
        let succeeded =
            |(line, good): &(String, bool)| *good && format!("{line} ").starts_with(&format!("{command} "));
        assert!(called.iter().any(succeeded), "`{command}` was not tested");
    }
}
