//! Tests an initial member of `raft` or `tso` that first starts after another one is permanently gone.

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Instant;

use super::{MS, Process, SECOND};
use crate::Directory;
use crate::options::node_list;
use crate::processes::free_addresses;

/// Runs the first command against nodes 1 and 2 of a three-node cluster, and kills node 2. Then starts node
/// 3, restarts it with the flag that its log recommends, and runs the second command. Both commands must
/// succeed. Returns their output.
pub fn follow_advice(program: impl Fn() -> Command, commands: [&[&str]; 2]) -> [String; 2] {
    let addresses = free_addresses(3).unwrap();
    let data = Directory::new(None, &format!("late-member-{}", addresses[0].replace(':', "-")));
    fs::create_dir_all(data.path()).unwrap();
    let nodes = format!("--nodes={}", node_list((1..).zip(&addresses)));

    let log = |id: &str| data.path().join(format!("{id}.log"));
    let start = |id: &str, flag: Option<&str>| {
        let mut serve = program();
        serve.args([&nodes, "serve", "--until-stdin-closes", "--id", id]).args(flag);
        serve.arg("--data").arg(data.path().join(id)).stderr(File::create(log(id)).unwrap());
        Process::spawn(serve.stdin(Stdio::piped()).stdout(Stdio::null()))
    };
    let run = |command: &[&str]| {
        let output = program().args([&nodes, "--timeout=60s"]).args(command).output().unwrap();
        assert!(output.status.success(), "{command:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    let [_first, mut second] = ["1", "2"].map(|id| start(id, None));
    let before = run(commands[0]);
    second.kill();

    let mut late = start("3", None);
    let started = Instant::now();
    let flag = loop {
        let output = fs::read_to_string(log("3")).unwrap();
        let advice = output.split_once("start it once with `");
        if let Some((flag, _)) = advice.and_then(|(_, rest)| rest.split_once('`')) {
            break flag.to_owned();
        }
        assert!(started.elapsed() < 60 * SECOND, "node 3 did not recommend a flag: {output}");
        std::thread::sleep(20 * MS);
    };

    late.kill();
    let _late = start("3", Some(&flag));
    [before, run(commands[1])]
}
