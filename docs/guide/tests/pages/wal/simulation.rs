use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::try_join_all;
use gorums::testing::sim::{self, Nemesis, Simulation};

use super::log::Log;

#[test]
fn no_durable_record_is_lost() {
    Simulation::new().must_reach(["a torn tail"]).run(async |sim| {
        // The records that the log has reported as durable. This list survives crashes.
        let durable = RefCell::new(Vec::new());

        // The node runs this closure again after each crash.
        sim.node(1, async move |host| {
            let (log, records) = Log::open(host.file("log")).await?;
            assert!(records.starts_with(&durable.borrow()), "a durable record was lost");
            durable.replace(records);

            loop {
                let batch = [1, 2, 3].map(|byte| vec![byte; sim::random(0..400) as usize]);
                try_join_all(batch.iter().map(|record| log.append(record))).await?;
                durable.borrow_mut().extend(batch);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });

        sim.nemesis(Nemesis::during(Duration::from_secs(3))).await;
    });
}
