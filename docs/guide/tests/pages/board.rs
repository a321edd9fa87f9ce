// Tests for "Making calls from a handler" in "Systems and membership". The doctest includes this expression
// after its own code.
|| {
    use std::time::Duration;

    use futures_util::future::join_all;
    use gorums::testing::{Cluster, Traffic};

    const CALLERS: usize = 2_000;

    for fault in ["dead", "hung"] {
        guide::trial::run(async {
            let mut cluster = Cluster::of_systems(3, |bound| {
                let member = Member { members: bound.configuration().clone(), notes: Mutex::default() };
                bound.add_service(BoardServer::new(member))
            })
            .await;

            // Delay the link, so that member 1's handlers have to wait for member 2.
            cluster.between(1, 2).set_both(Traffic::Delay(Duration::from_millis(10)));
            tokio::time::sleep(Duration::from_secs(1)).await;
            match fault {
                "dead" => cluster.kill(3).await,
                _ => cluster.faults(3).set_both(Traffic::Hold),
            }

            let client = cluster.configuration().nodes()[0].clone();
            let local_node = cluster.system(1).configuration().nodes()[0].clone();
            for node in [&client, &local_node] {
                let pin = || node.pin("note".into()).into_future();
                let abandoned = tokio::time::timeout(Duration::from_millis(1), pin()).await;
                assert!(abandoned.is_err(), "the call finished before it could be abandoned");

                join_all((0..CALLERS).map(|_| pin())).await.into_iter().collect::<Result<(), _>>()?;
            }

            // A call that is in flight when the member shuts down still succeeds.
            let stop = async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                cluster.stop(1).await;
            };
            let (result, ()) = tokio::join!(local_node.pin("last".into()).into_future(), stop);
            Ok(result?)
        });
    }
}
