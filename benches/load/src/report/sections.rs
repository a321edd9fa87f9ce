//! The sections of the performance report.

use super::summary::{
    CPU, ERRORS, EXTRA_WORK, FAR_TAIL_MS, IDLE, LONGEST_MS, MEDIAN_MS, MEDIAN_US, Metric, NODE_MIB, RATE,
    REACHED, RECOVERY, SUCCESS_MS, TAIL_MS, TAIL_US,
};
use crate::args::Axis;
use crate::plot::Figure;

/// One section of the report: the commands to run, and how to present their results.
pub(super) struct Section {
    pub(super) name: &'static str,
    commands: &'static [&'static str],
    pub(super) table: Table,
    pub(super) drawings: &'static [Drawing],
}

/// The form of a section's table.
#[derive(Clone, Copy)]
pub(super) enum Table {
    /// The given figures, with one column per contender.
    Summary(&'static [Metric]),
    /// Each condition's throughput relative to the defaults, for loads whose absolute throughput is in
    /// another section.
    Ratios,
    /// All figures, with the commands and the machine.
    Full,
}

/// A plot in a section.
#[derive(Clone, Copy)]
pub(super) enum Drawing {
    Sweep(Figure, Axis),
    Comparison,
    Distribution(&'static str),
}

impl Drawing {
    /// Returns the plot's file name, without the extension.
    pub(super) fn file(self, section: &Section) -> String {
        match self {
            Self::Sweep(figure, _) => format!("{}-{}", section.name, figure.name()),
            Self::Comparison => section.name.to_owned(),
            Self::Distribution(_) => format!("{}-distribution", section.name),
        }
    }

    /// Returns the plot's title.
    pub(super) fn title(self) -> String {
        match self {
            Self::Sweep(figure, axis) => format!("{} versus {}", figure.title(), axis.title()),
            Self::Comparison => "Calls per second".to_owned(),
            Self::Distribution(title) => title.to_owned(),
        }
    }
}

/// The timing options for a quick report.
const QUICK: &str = "--duration 150ms --warm-up 50ms --rounds 1";
/// The timing options for loads whose calls take tenths of a second.
const SLOW_CALLS: &str = "--warm-up 500ms --duration 1500ms --rounds 3";

/// The sections that the page shows.
pub(super) const PAGE: &[Section] = &[
    Section {
        name: "handlers",
        commands: &[
            "run --in-flight 64 --contenders all,tonic-eight,tonic-stream --handler ordered",
            "run --in-flight 64 --contenders all,tonic-eight,tonic-stream --handler concurrent",
            "run --in-flight 64 --handler concurrent --style middleware",
            "run --in-flight 64 --contenders all,tonic-eight,tonic-stream --handler group-commit",
            "run --in-flight 64 --contenders all,tonic-eight,tonic-stream --handler compute",
            "run --in-flight 64 --handler forward",
            "run --in-flight 64 --style each",
            "run --in-flight 1000 --contenders all,tonic-eight,tonic-stream --handler ordered",
            "run --in-flight 1000 --contenders all,tonic-eight,tonic-stream --handler concurrent",
            "run --in-flight 1000 --handler concurrent --style middleware",
            "run --in-flight 1000 --contenders all,tonic-eight,tonic-stream --handler group-commit",
            "run --in-flight 1000 --contenders all,tonic-eight,tonic-stream --handler compute",
            "run --in-flight 1000 --handler forward",
            "run --in-flight 1000 --style each",
        ],
        table: Table::Summary(&[RATE]),
        drawings: &[],
    },
    Section {
        name: "calls",
        commands: &[
            "run --contenders all,tonic-eight,tonic-stream --in-flight 1",
            "run --contenders all,tonic-eight,tonic-stream --in-flight 64",
            "run --contenders all,tonic-eight,tonic-stream --in-flight 1000",
            "run --contenders all,tonic-eight,tonic-stream --in-flight 64 --payload 1k",
            "run --contenders all,tonic-eight,tonic-stream --in-flight 64 --payload 16k",
            "run --contenders all,tonic-eight,tonic-stream --in-flight 4 --payload 1m",
        ],
        table: Table::Summary(&[RATE]),
        drawings: &[Drawing::Comparison],
    },
    Section {
        name: "light-load",
        commands: &["run --contenders all --rate 2000"],
        table: Table::Summary(&[MEDIAN_US, TAIL_US]),
        drawings: &[],
    },
    Section {
        name: "parallel",
        commands: &[
            "run --nodes 1 --in-flight 64 --contenders all --handler compute-at-once",
            "run --nodes 1 --in-flight 64 --contenders all --handler compute-at-once --parallel",
            "run --nodes 1 --in-flight 64 --contenders all --handler block",
            "run --nodes 1 --in-flight 64 --contenders all --handler block --parallel",
            "run --nodes 1 --in-flight 64 --contenders all --parallel",
        ],
        table: Table::Summary(&[RATE]),
        drawings: &[],
    },
    Section {
        name: "deployed",
        commands: &[
            "run --contenders gorums,tonic,tonic-stream --processes",
            "run --contenders gorums,tonic,tonic-stream --processes --tls",
            "run --contenders gorums,tonic,tonic-stream --processes --tls --payload 16k",
        ],
        table: Table::Summary(&[RATE]),
        drawings: &[],
    },
    Section {
        name: "metrics",
        commands: &["run", "run --metrics", "run --metrics --sample-histograms 32"],
        table: Table::Ratios,
        drawings: &[],
    },
    Section {
        name: "lean-frames",
        commands: &["run --in-flight 1", "run --in-flight 1 --no-lean-frames", "run", "run --no-lean-frames"],
        table: Table::Ratios,
        drawings: &[],
    },
    Section {
        name: "clients",
        commands: &["run --contenders all,tonic-stream --clients 1000 --in-flight 1000"],
        table: Table::Summary(&[RATE, TAIL_MS]),
        drawings: &[],
    },
    Section {
        name: "deployed-clients",
        commands: &[
            "run --contenders gorums,tonic,tonic-stream --processes --tls --handler concurrent --clients 1000 --in-flight 1000",
            "run --contenders gorums,tonic,tonic-stream --processes --tls --handler concurrent --nodes 1 --clients 10000 --in-flight 10000 --rate 2000",
        ],
        table: Table::Summary(&[RATE, TAIL_MS, NODE_MIB]),
        drawings: &[],
    },
    Section {
        name: "nodes",
        commands: &["sweep --axis nodes --values 3,9,100,1000 --in-flight 16 --contenders all"],
        table: Table::Summary(&[CPU]),
        drawings: &[],
    },
    Section {
        name: "idle",
        commands: &["idle --contenders all"],
        table: Table::Summary(&[IDLE]),
        drawings: &[],
    },
    Section {
        name: "black-hole",
        commands: &["black-hole --contenders all --payload 256"],
        table: Table::Summary(&[RATE, LONGEST_MS]),
        drawings: &[],
    },
    Section {
        name: "overload",
        commands: &[
            "sweep --axis rate --values 100,180,300,600,2000 --work 19ms --work-step 1ms --in-flight 16000 --contenders gorums,gorums-target,tonic,tonic-shed",
        ],
        table: Table::Summary(&[RATE, SUCCESS_MS]),
        drawings: &[Drawing::Sweep(Figure::Rate, Axis::Rate)],
    },
    Section {
        name: "spike",
        commands: &[
            "run --rate 150 --spike 600 --work 19ms --work-step 1ms --in-flight 4000 --contenders gorums,gorums-target,tonic,tonic-shed",
        ],
        table: Table::Summary(&[RECOVERY, RATE]),
        drawings: &[],
    },
    Section {
        name: "read-scaling",
        // The rates are just above the nodes' capacity, and low enough for all cells to run concurrently on
        // two cores. With 2,500 callers, there is always one available to start the next call, even if every
        // call times out.
        commands: &[
            "run --nodes 1 --rate 50 --work 80ms --in-flight 2500 --calls quorum-first --contenders gorums-balanced,tonic-p2c",
            "run --nodes 3 --rate 150 --work 80ms --in-flight 2500 --calls quorum-first --contenders gorums-balanced,tonic-p2c",
            "run --nodes 5 --rate 250 --work 80ms --in-flight 2500 --calls quorum-first --contenders gorums-balanced,tonic-p2c",
            "run --nodes 7 --rate 350 --work 80ms --in-flight 2500 --calls quorum-first --contenders gorums-balanced,tonic-p2c",
            "run --nodes 9 --rate 450 --work 80ms --in-flight 2500 --calls quorum-first --contenders gorums-balanced,tonic-p2c",
        ],
        table: Table::Summary(&[RATE]),
        drawings: &[Drawing::Sweep(Figure::Rate, Axis::Nodes)],
    },
    Section {
        name: "tail-latency",
        // The nodes have spare capacity for hedges, and the rate is low enough for all cells to run
        // concurrently on two cores.
        commands: &[
            "run --tail stragglers --nodes 5 --rate 250 --work 10ms --in-flight 1250 --calls quorum-first --contenders gorums-balanced,gorums-balanced-after,tonic-hedge",
            "run --tail hung-node --nodes 5 --rate 250 --work 10ms --in-flight 1250 --calls quorum-first --contenders gorums-balanced,gorums-balanced-after,tonic-hedge",
            "run --tail expensive --nodes 5 --rate 250 --work 10ms --in-flight 1250 --calls quorum-first --contenders gorums-balanced,gorums-balanced-after,tonic-hedge",
        ],
        table: Table::Summary(&[ERRORS, TAIL_MS, FAR_TAIL_MS, EXTRA_WORK]),
        drawings: &[],
    },
    Section {
        name: "regions",
        commands: &[
            "run --round-trips 2ms,80ms,150ms --payload 64k --reply 16 --rate 1000 --in-flight 4000 --contenders gorums,tonic",
        ],
        table: Table::Summary(&[RATE, MEDIAN_MS, TAIL_MS, ERRORS, REACHED]),
        drawings: &[],
    },
];

/// The sections that are measured only if `--only` names them.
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
        table: Table::Full,
        drawings: &[],
    },
    Section {
        name: "latency",
        commands: &["run --contenders all --rate 5000"],
        table: Table::Full,
        drawings: &[Drawing::Distribution("Latency at 5,000 calls per second")],
    },
    Section {
        name: "saturation",
        commands: &["run --contenders all --in-flight 64"],
        table: Table::Full,
        drawings: &[Drawing::Distribution("Latency with 64 calls in flight all the time")],
    },
    Section {
        name: "in-flight",
        commands: &["sweep --axis in-flight --contenders all"],
        table: Table::Full,
        drawings: &[
            Drawing::Sweep(Figure::Rate, Axis::InFlight),
            Drawing::Sweep(Figure::Median, Axis::InFlight),
        ],
    },
    Section {
        name: "payload",
        commands: &["sweep --axis payload --contenders all"],
        table: Table::Full,
        drawings: &[Drawing::Sweep(Figure::Rate, Axis::Payload), Drawing::Sweep(Figure::Cpu, Axis::Payload)],
    },
    Section {
        name: "connections",
        commands: &["sweep --axis clients --contenders all"],
        table: Table::Full,
        drawings: &[Drawing::Sweep(Figure::Cpu, Axis::Clients)],
    },
    Section {
        name: "workers",
        commands: &["sweep --axis workers --contenders gorums,raw-tcp"],
        table: Table::Full,
        drawings: &[],
    },
    Section {
        name: "call-types",
        commands: &["run --calls .* --contenders gorums"],
        table: Table::Full,
        drawings: &[Drawing::Comparison],
    },
    Section {
        name: "one-way",
        commands: &[
            "run --calls multicast-queued --contenders gorums,raw-tcp",
            "run --calls multicast-queued --contenders gorums,raw-tcp --payload 1k",
        ],
        table: Table::Full,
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
        table: Table::Full,
        drawings: &[],
    },
    Section { name: "connect", commands: &["connect --contenders all"], table: Table::Full, drawings: &[] },
];

impl Section {
    pub(super) fn all() -> impl Iterator<Item = &'static Self> {
        PAGE.iter().chain(OTHERS)
    }

    /// Returns the section's command lines, including their timing options.
    pub(super) fn commands(&self, is_quick: bool) -> Vec<String> {
        let timing = |command| if is_quick { QUICK } else { self.timing(command) };
        self.commands.iter().map(|command| format!("{command} {}", timing(command))).collect()
    }

    /// Returns a command's timing options: many short rounds if its calls are fast, and longer rounds if they
    /// are slow.
    fn timing(&self, command: &str) -> &'static str {
        match self.name {
            // The run must be long enough for the queues to fill and the first deadlines to expire.
            "black-hole" => "--warm-up 100ms --duration 6s --rounds 1",
            "spike" => "--warm-up 15s --duration 40s --rounds 1",
            "overload" => "--warm-up 30s --duration 5s --rounds 1",
            "read-scaling" => "--warm-up 10s --duration 20s --rounds 3",
            // Of the 25,000 calls, 25 lie beyond the p99.9.
            "tail-latency" => "--warm-up 12s --duration 100s --rounds 1",
            "regions" => "--warm-up 5s --duration 10s --rounds 1",
            // One round is enough, because memory usage does not depend on the machine's speed.
            "idle" => "--rounds 1",
            // Each round must be long enough to include a scrape. The overhead of metrics is small, so
            // measuring it takes many rounds.
            "metrics" => "--warm-up 300ms --duration 1s --rounds 7",
            // The README quotes these rows. With five rounds, a few fast seconds on a virtual machine can
            // decide one cell's median, and reverse its ratio to the others.
            "handlers" if command.contains("--in-flight 64") => {
                "--warm-up 100ms --duration 500ms --rounds 11"
            }
            "clients" => SLOW_CALLS,
            // Connecting takes a long time, and each of the 10,000 clients must make one call before
            // measuring starts.
            "deployed-clients" => "--warm-up 5s --duration 5s --rounds 1",
            _ if command.contains("--in-flight 1000") && command.contains("compute") => SLOW_CALLS,
            _ if command.starts_with("sweep") => "--warm-up 300ms --duration 1s --rounds 3",
            _ if command.contains("--in-flight 1000") => "--warm-up 200ms --duration 500ms --rounds 5",
            _ => "--warm-up 100ms --duration 500ms --rounds 5",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn page_has_markers_for_all_sections_and_no_load_is_measured_twice() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/performance.md");
        let page = std::fs::read_to_string(path).unwrap();

        let mut loads = Vec::new();
        for section in PAGE {
            assert!(page.contains(&format!("<!-- figures: {} -->", section.name)), "{}", section.name);
            if matches!(section.table, Table::Ratios) {
                continue;
            }

            for command in section.commands(false) {
                for cell in super::super::parse(&command).unwrap().plan.cells {
                    assert!(!loads.iter().any(|load| cell.is_same_cell(load)), "`{command}` repeats a load");
                    loads.push(cell);
                }
            }
        }
    }

    #[test]
    fn commands_parse_and_plot_file_names_are_unique() {
        let mut files = HashSet::new();
        for section in Section::all() {
            for command in [true, false].into_iter().flat_map(|is_quick| section.commands(is_quick)) {
                let measuring = super::super::parse(&command).unwrap();
                assert!(measuring.plan.measurements() > 0, "{command}");
            }

            for drawing in section.drawings {
                assert!(files.insert(drawing.file(section)), "{}", section.name);
            }
        }
    }
}
