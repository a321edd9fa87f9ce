//! The sections of the page.

use super::summary::{
    CPU, ERRORS, IDLE, LONGEST_MS, MEDIAN_MS, MEDIAN_US, RATE, REACHED, RECOVERY, Shown, TAIL_MS, TAIL_US,
};
use crate::args::Axis;
use crate::plot::Figure;

/// One section: some commands, and what is drawn of what they measure.
pub(super) struct Section {
    pub(super) name: &'static str,
    commands: &'static [&'static str],
    /// The figures of its short table. Without any, it has the whole table, its commands and the machine.
    pub(super) summary: &'static [Shown],
    pub(super) drawings: &'static [Drawing],
}

/// One plot.
#[derive(Clone, Copy)]
pub(super) enum Drawing {
    Sweep(Figure, Axis),
    Comparison,
    Distribution(&'static str),
}

impl Drawing {
    /// The name of its file.
    pub(super) fn file(self, section: &Section) -> String {
        match self {
            Self::Sweep(figure, _) => format!("{}-{}", section.name, figure.name()),
            Self::Comparison => section.name.to_owned(),
            Self::Distribution(_) => format!("{}-distribution", section.name),
        }
    }

    /// What it shows, in words.
    pub(super) fn title(self) -> String {
        match self {
            Self::Sweep(figure, axis) => format!("{}, over {}", figure.title(), axis.title()),
            Self::Comparison => "Calls a second".to_owned(),
            Self::Distribution(title) => title.to_owned(),
        }
    }
}

/// What is added to the commands of a quick report.
const QUICK: &str = "--duration 150ms --warm-up 50ms --rounds 1";

/// The sections that the page shows.
pub(super) const PAGE: &[Section] = &[
    Section {
        name: "calls",
        commands: &[
            "run --contenders all --in-flight 1",
            "run --contenders all --in-flight 64",
            "run --contenders all --in-flight 1000",
            "run --contenders all --in-flight 64 --payload 1k",
            "run --contenders all --in-flight 64 --payload 16k",
            "run --contenders all --in-flight 4 --payload 1m",
        ],
        summary: &[RATE],
        drawings: &[Drawing::Comparison],
    },
    Section {
        name: "light-load",
        commands: &["run --contenders all --rate 2000"],
        summary: &[MEDIAN_US, TAIL_US],
        drawings: &[],
    },
    Section {
        name: "deployed",
        commands: &[
            "run --contenders gorums,tonic --processes",
            "run --contenders gorums,tonic --processes --tls",
            "run --contenders gorums,tonic --processes --tls --metrics",
            "run --contenders gorums,tonic --processes --tls --metrics --payload 16k",
        ],
        summary: &[RATE],
        drawings: &[],
    },
    Section {
        name: "lean-frames",
        commands: &[
            "run --contenders gorums,raw-tcp --in-flight 1",
            "run --contenders gorums,raw-tcp --in-flight 1 --no-lean-frames",
            "run --contenders gorums,raw-tcp",
            "run --contenders gorums,raw-tcp --no-lean-frames",
        ],
        summary: &[RATE],
        drawings: &[],
    },
    Section {
        name: "clients",
        commands: &["run --contenders all --clients 1000 --in-flight 1000"],
        summary: &[RATE, TAIL_MS],
        drawings: &[],
    },
    Section {
        name: "nodes",
        commands: &["sweep --axis nodes --values 3,9,100,1000 --in-flight 16 --contenders all"],
        summary: &[CPU],
        drawings: &[],
    },
    Section { name: "idle", commands: &["idle --contenders all"], summary: &[IDLE], drawings: &[] },
    Section {
        name: "black-hole",
        commands: &["black-hole --contenders all --payload 256"],
        summary: &[RATE, LONGEST_MS],
        drawings: &[],
    },
    Section {
        name: "overload",
        commands: &[
            "sweep --axis rate --values 100,180,300,600,2000 --work 20ms --in-flight 16000 --contenders gorums,tonic",
        ],
        summary: &[RATE],
        drawings: &[Drawing::Sweep(Figure::Rate, Axis::Rate)],
    },
    Section {
        name: "spike",
        commands: &["run --rate 150 --spike 600 --work 20ms --in-flight 4000 --contenders gorums,tonic"],
        summary: &[RECOVERY, RATE],
        drawings: &[],
    },
    Section {
        name: "regions",
        commands: &[
            "run --round-trips 2ms,80ms,150ms --payload 64k --reply 16 --rate 1000 --in-flight 4000 --contenders gorums,tonic",
        ],
        summary: &[RATE, MEDIAN_MS, TAIL_MS, ERRORS, REACHED],
        drawings: &[],
    },
];

/// The sections that are measured only if they are named.
pub(super) const OTHERS: &[Section] = &[
    Section {
        name: "many",
        commands: &[
            "run --contenders gorums,raw-tcp --in-flight 16 --payload 100",
            "run --contenders gorums,raw-tcp --in-flight 1000 --payload 100",
            "run --contenders gorums,raw-tcp --in-flight 5000",
            "run --contenders gorums,raw-tcp --in-flight 64 --payload 64k",
            "run --contenders gorums,raw-tcp --in-flight 4 --payload 1m",
            "run --contenders gorums,raw-tcp --in-flight 4 --payload 3m",
            "run --contenders gorums,raw-tcp --in-flight 16 --payload 100k --calls multicast$",
        ],
        summary: &[],
        drawings: &[],
    },
    Section {
        name: "latency",
        commands: &["run --contenders all --rate 5000"],
        summary: &[],
        drawings: &[Drawing::Distribution("Latency at 5,000 calls a second")],
    },
    Section {
        name: "saturation",
        commands: &["run --contenders all --in-flight 64"],
        summary: &[],
        drawings: &[Drawing::Distribution("Latency with 64 calls in flight all the time")],
    },
    Section {
        name: "in-flight",
        commands: &["sweep --axis in-flight --contenders all"],
        summary: &[],
        drawings: &[
            Drawing::Sweep(Figure::Rate, Axis::InFlight),
            Drawing::Sweep(Figure::Median, Axis::InFlight),
        ],
    },
    Section {
        name: "payload",
        commands: &["sweep --axis payload --contenders all"],
        summary: &[],
        drawings: &[Drawing::Sweep(Figure::Rate, Axis::Payload), Drawing::Sweep(Figure::Cpu, Axis::Payload)],
    },
    Section {
        name: "connections",
        commands: &["sweep --axis clients --contenders all"],
        summary: &[],
        drawings: &[Drawing::Sweep(Figure::Cpu, Axis::Clients)],
    },
    Section {
        name: "workers",
        commands: &["sweep --axis workers --contenders gorums,raw-tcp"],
        summary: &[],
        drawings: &[],
    },
    Section {
        name: "call-types",
        commands: &["run --calls .* --contenders gorums"],
        summary: &[],
        drawings: &[Drawing::Comparison],
    },
    Section {
        name: "one-way",
        commands: &[
            "run --calls multicast-queued --contenders gorums,raw-tcp",
            "run --calls multicast-queued --contenders gorums,raw-tcp --payload 1k",
        ],
        summary: &[],
        drawings: &[],
    },
    Section {
        name: "local",
        commands: &[
            "run --local-node",
            "run",
            "run --local-node --payload 1k",
            "run --payload 1k",
            "run --local-node --payload 16k",
            "run --payload 16k",
        ],
        summary: &[],
        drawings: &[],
    },
    Section { name: "connect", commands: &["connect --contenders all"], summary: &[], drawings: &[] },
];

impl Section {
    pub(super) fn all() -> impl Iterator<Item = &'static Self> {
        PAGE.iter().chain(OTHERS)
    }

    /// The commands of this program.
    pub(super) fn commands(&self, is_quick: bool) -> Vec<String> {
        let options = |command: &str| match command.split(' ').next() {
            _ if is_quick => QUICK,
            // It takes a while until queues are full.
            Some("black-hole") => "--duration 6s --rounds 5",
            _ if command.contains("--clients ") => "--warm-up 1s --duration 2s --rounds 3",
            _ if command.contains("--spike ") => "--warm-up 15s --duration 40s --rounds 1",
            _ if command.contains("--work ") => "--warm-up 30s --duration 5s --rounds 1",
            _ if command.contains("--round-trips") => "--warm-up 5s --duration 10s --rounds 1",
            Some("idle") => "--rounds 3",
            // There are many values.
            Some("sweep") => "--duration 1s --rounds 3",
            _ => "--warm-up 300ms --duration 1s --rounds 5",
        };
        self.commands.iter().map(|command| format!("{command} {}", options(command))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn every_command_is_understood_and_every_plot_has_a_file_of_its_own() {
        let mut files = HashSet::new();
        for section in Section::all() {
            for command in [true, false].into_iter().flat_map(|is_quick| section.commands(is_quick)) {
                let measuring = super::super::parse(&command).unwrap();
                assert!(measuring.plan.measurements() > 0, "{command}");
            }
            assert!(
                section.drawings.iter().all(|drawing| files.insert(drawing.file(section))),
                "{}",
                section.name
            );
        }
    }
}
