//! Edge cases for the service macro: keywords, deprecation, a private trait, prelude method names that do not
//! clash, a renamed crate, and types passed through `macro_rules!`.
#![deny(warnings)]

use gorums as other;
use gorums::{ServerContext, Status, Updates};

#[derive(Clone, PartialEq, prost::Message)]
struct Message {}

#[other::service(crate = "crate::other")]
#[deprecated(note = "use another")]
trait r#Kept {
    async fn r#type(&self, ctx: &ServerContext, req: Message) -> Result<Message, Status>;

    #[deprecated]
    #[rpc]
    async fn old(&self, _: &ServerContext, _: Message) -> Result<(), Status>;

    /** A block comment
    of two lines. */
    #[multicast]
    async fn as_ref(&self, ctx: &ServerContext, req: ());
}

struct Implementation;

#[allow(deprecated)]
impl Kept for Implementation {
    async fn r#type(&self, _: &ServerContext, req: Message) -> Result<Message, Status> {
        Ok(req)
    }

    async fn old(&self, _: &ServerContext, _: Message) -> Result<(), Status> {
        Ok(())
    }

    async fn as_ref(&self, _: &ServerContext, (): ()) {}
}

macro_rules! service {
    ($context:ty, $message:ty, $updates:ty, $result:ty, $unit:ty) => {
        #[gorums::service]
        trait Passed {
            async fn get(&self, ctx: $context, req: $message) -> Result<$message, Status>;

            #[quorumcall(stream)]
            async fn watch(&self, ctx: &ServerContext, req: $unit, updates: $updates) -> $result;

            #[multicast]
            async fn tell(&self, ctx: &ServerContext, req: $message) -> $unit;
        }
    };
}

service!(&ServerContext, Message, Updates<Message>, Result<(), Status>, ());

impl Passed for Implementation {
    async fn get(&self, _: &ServerContext, req: Message) -> Result<Message, Status> {
        Ok(req)
    }

    async fn watch(&self, _: &ServerContext, (): (), _: Updates<Message>) -> Result<(), Status> {
        Ok(())
    }

    async fn tell(&self, _: &ServerContext, _: Message) {}
}

#[allow(deprecated)]
#[test]
fn unusual_names_and_macro_types_compile() {
    let _ = (KeptServer::new(Implementation), PassedServer::new(Implementation));
}

/// Built-in Rust attributes on services and methods.
mod attributes {
    use gorums::{CallType, ServerContext, Status};

    #[deprecated]
    type Old = u64;

    #[gorums::service]
    #[cfg(not(test))]
    trait Conditional {
        async fn absent(&self, ctx: &ServerContext, req: Missing) -> Result<Missing, Status>;
    }

    #[gorums::service(mock)]
    #[cfg(test)]
    #[cfg_attr(test, doc(hidden))]
    #[forbid(dead_code, non_snake_case)]
    #[doc = concat!("Computed", " docs.")]
    #[rustfmt::skip]
    trait Conditional {
        #[cfg(not(test))]
        async fn read(&self, ctx: &ServerContext, req: Missing) -> Result<Missing, Status>;

        #[cfg(test)]
        #[cfg_attr(test, must_use, cfg_attr(true, quorumcall(name = "Chosen")))]
        #[cfg_attr(false, unicast)]
        async fn read(&self, ctx: &ServerContext, req: u64) -> Result<u64, Status>;

        #[allow(non_snake_case)]
        #[expect(deprecated, reason = "it is old")]
        async fn readOld(&self, ctx: &ServerContext, req: Old) -> Result<Old, Status>;
    }

    #[test]
    fn cfg_attributes_select_methods_and_options() {
        let read = ConditionalMethods::READ;
        assert_eq!(read.name(), "Conditional.Chosen");
        assert_eq!(read.call_type(), CallType::QuorumCall);
        assert_eq!(ConditionalMock::default().readOld.calls(), 0);
    }
}

/// A method's only argument keeps its name, even if the generated code uses that name itself.
#[deny(non_snake_case)]
mod only_arguments {
    use gorums::{Configuration, ServerContext, Status, Updates};

    #[gorums::service(mock)]
    trait Names {
        async fn a(&self, _: &ServerContext, ctx: u64) -> Result<u64, Status>;
        async fn b(&self, inner: u64) -> Result<u64, Status>;
        async fn c(&self, methods: u64) -> Result<u64, Status>;
        async fn d(&self, notSnakeCase: u64) -> Result<u64, Status>;
        #[rpc(stream)]
        async fn e(&self, updates: u64, _: Updates<u64>) -> Result<(), Status>;
    }

    #[tokio::test(start_paused = true)]
    async fn single_argument_reaches_handler_whatever_its_name() {
        let mock = NamesMock::default();
        for method in [&mock.a, &mock.b, &mock.c, &mock.d] {
            method.answers(|number| Ok(number + 1));
        }

        let nodes = Configuration::builder().local_node(1, NamesServer::new(mock)).connect_lazy().unwrap();
        let node = &nodes.nodes()[0];
        for call in [node.a(1), node.b(1), node.c(1), node.d(1)] {
            assert_eq!(call.await.unwrap(), 2);
        }
    }
}
