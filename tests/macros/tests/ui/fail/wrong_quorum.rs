use gorums::{Configuration, Quorum, Status, quorum};

#[gorums::service]
trait Register {
    #[quorumcall]
    async fn read(&self) -> Result<u64, Status>;
}

async fn a_number(nodes: Configuration) {
    let _ = nodes.read().quorum(3).await;
}

async fn a_quorum_in_place_of_a_rule(nodes: Configuration) {
    let _ = nodes.read().decide(Quorum::Majority).await;
}

async fn a_rule_in_place_of_a_function(nodes: Configuration) {
    let _ = nodes.read().quorum(quorum::majority()).await;
}

fn main() {}
