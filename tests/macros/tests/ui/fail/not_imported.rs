//! The client trait is not imported, and one of its methods lacks `#[quorumcall]`.

mod stubs {
    #[gorums::service]
    pub trait Greeter {
        #[quorumcall]
        async fn greet(&self, name: String) -> Result<String, gorums::Status>;

        async fn leave(&self, name: String) -> Result<String, gorums::Status>;
    }
}

async fn without_import(configuration: &gorums::Configuration) {
    let _ = configuration.all().greet(String::new()).await;
}

async fn without_call_type(configuration: &gorums::Configuration) {
    use stubs::GreeterClient;

    let _ = configuration.all().greet(String::new()).await;
    let _ = configuration.all().leave(String::new()).await;
}

fn main() {}
