//! `parallel` used as an option, a method name and an argument name.

use gorums::Status;

#[gorums::service]
trait Checks {
    #[quorumcall(parallel, name = "VerifyQC")]
    async fn verify(&self) -> Result<(), Status>;

    #[multicast(concurrent, parallel)]
    async fn note(&self);

    #[rpc(concurrent, name = "parallel")]
    async fn parallel(&self, parallel: bool) -> Result<bool, Status>;
}

#[test]
fn only_parallel_option_makes_method_parallel() {
    assert!(ChecksMethods::VERIFY.is_parallel());
    assert!(ChecksMethods::VERIFY.is_concurrent());
    assert!(ChecksMethods::NOTE.is_parallel());
    assert!(!ChecksMethods::PARALLEL.is_parallel());
    assert!(ChecksMethods::PARALLEL.is_concurrent());
}
