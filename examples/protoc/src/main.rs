use example::{Greeter, GreeterClient, GreeterServer, Greeting, Person};
use gorums::{ServerContext, Status, System};

mod example {
    include!("generated/example.rs"); // named after the package in the .proto file
}

struct Polite;

impl Greeter for Polite {
    async fn greet(&self, _: &ServerContext, person: Person) -> Result<Greeting, Status> {
        let text = format!("Hello, {}!", person.name);
        Ok(Greeting { text })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut servers = Vec::new();
    for server in System::local_cluster(3).await? {
        servers.push(server.add_service(GreeterServer::new(Polite)).serve());
    }

    let configuration = servers[0].configuration();
    let ada = Person { name: "Ada".into() };
    println!("{}", configuration.all().greet(ada).await?.text); // Hello, Ada!
    Ok(())
}
