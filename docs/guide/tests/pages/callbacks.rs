// Tests for "Callbacks" in "Systems and membership". The doctest includes this expression after its own code.
|| {
    use std::time::Duration;

    use futures_util::future::join_all;
    use gorums::testing::Cluster;

    const CLIENTS: u32 = 30;

    struct Hangs;
    impl Listener for Hangs {
        async fn heard(&self, _: &ServerContext, _: String) -> Result<(), Status> {
            std::future::pending().await
        }
    }

    guide::trial::run(async {
        let mut cluster = Cluster::in_memory(1, |_| Server::builder().add_service(DeskServer::new(Node))).await;
        let subscribe = |client: &Configuration| client.nodes()[0].subscribe(()).send();

        // Three clients hang in their callbacks. One keeps waiting, one disconnects, and one drops its call.
        let [hung, dying, impatient] =
            [(); 3].map(|()| cluster.configure(|client| client.serve_callbacks(ListenerServer::new(Hangs))).unwrap());
        let [waiting, broken, abandoned] = [&hung, &dying, &impatient].map(subscribe);
        tokio::time::sleep(Duration::from_millis(100)).await;
        drop(abandoned);
        dying.abort().await;
        assert!(broken.await.is_err());

        // Healthy clients are served regardless.
        let healthy = |_| cluster.configure(|client| client.serve_callbacks(ListenerServer::new(Prints))).unwrap();
        let clients: Vec<_> = (0..CLIENTS).map(healthy).collect();
        join_all(clients.iter().map(subscribe)).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        assert_eq!(subscribe(&clients[0]).await?, CLIENTS + 2);
        assert!(subscribe(&cluster.configuration()).await.is_err(), "this client offers no services");

        assert!(waiting.await.is_err());
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(cluster.server(1).unwrap().stats().handlers, 0);
        Ok(())
    });
}
