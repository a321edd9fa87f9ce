//! The golden files compile without warnings against a stub runtime that has only the signatures.
#![deny(missing_docs, unreachable_pub, unused, warnings)]

// Makes `::gorums` in the generated code refer to this crate.
extern crate self as gorums;

/// The minimal API that the generated code needs.
pub mod codegen {
    use std::future::Future;
    use std::marker::PhantomData;
    use std::sync::Arc;

    macro_rules! register_printers {
        ($method:expr) => {
            let _ = &$method;
        };
    }
    pub(crate) use register_printers;

    macro_rules! reply_order {
        ($reply:ty) => {
            ::std::marker::PhantomData::<$reply>
        };
    }
    pub(crate) use reply_order;

    /// The context of a call.
    #[derive(Debug)]
    pub struct ServerContext;
    /// A handler error.
    #[derive(Debug)]
    pub struct Status;
    /// Sends updates.
    #[derive(Debug)]
    pub struct Updates<T>(PhantomData<T>);
    /// Collects handlers.
    #[derive(Debug, Default)]
    pub struct Methods(pub Vec<&'static str>);

    /// A service that a server can host.
    pub trait Service {
        /// The full name of the service.
        const NAME: &'static str;
        /// Registers the service's handlers.
        fn register(self, methods: &mut Methods);
    }

    /// A method descriptor.
    #[derive(Debug)]
    pub struct Method<Req, Resp> {
        name: &'static str,
        types: PhantomData<fn(Req) -> Resp>,
    }

    /// How a message is encoded.
    #[derive(Debug, Clone, Copy)]
    pub struct Codec<T>(PhantomData<fn(T) -> T>);

    /// Returns the prost codec.
    pub const fn prost<T>() -> Codec<T> {
        Codec(PhantomData)
    }

    /// How a method is called.
    #[derive(Debug, Clone, Copy)]
    #[allow(missing_docs, reason = "the variant names are self-explanatory")]
    pub enum CallType {
        Rpc,
        Unicast,
        Multicast,
        QuorumCall,
        StreamingQuorumCall,
    }

    impl<Req, Resp> Method<Req, Resp> {
        /// Creates a method with the given request and response codecs.
        pub const fn with_codecs(name: &'static str, _: CallType, _: Codec<Req>, _: Codec<Resp>) -> Self {
            Self { name, types: PhantomData }
        }

        /// Sets how replies are compared.
        #[must_use]
        pub const fn reply_order(self, _: PhantomData<Resp>) -> Self {
            self
        }

        /// Marks the method as safe to call more than once.
        #[must_use]
        pub const fn idempotent(self) -> Self {
            self
        }

        /// Lets the method's handlers run concurrently.
        #[must_use]
        pub const fn concurrent(self) -> Self {
            self
        }
    }

    type Replied<T> = Result<T, Status>;

    impl Methods {
        /// Adds a handler that replies once.
        pub fn two_way<T, Req, Resp, F, Fut>(&mut self, method: &Method<Req, Resp>, _: &Arc<T>, _: F)
        where
            F: Fn(Arc<T>, ServerContext, Req) -> Fut,
            Fut: Future<Output = Replied<Resp>> + Send,
        {
            self.0.push(method.name);
        }

        /// Adds a handler that does not reply.
        pub fn one_way<T, Req, F, Fut>(&mut self, method: &Method<Req, ()>, _: &Arc<T>, _: F)
        where
            F: Fn(Arc<T>, ServerContext, Req) -> Fut,
            Fut: Future<Output = ()> + Send,
        {
            self.0.push(method.name);
        }

        /// Adds a handler that replies many times.
        pub fn streaming<T, Req, Resp, F, Fut>(&mut self, method: &Method<Req, Resp>, _: &Arc<T>, _: F)
        where
            F: Fn(Arc<T>, ServerContext, Req, Updates<Resp>) -> Fut,
            Fut: Future<Output = Replied<()>> + Send,
        {
            self.0.push(method.name);
        }
    }

    /// Marks a call whose quorum has not been chosen yet.
    #[derive(Debug)]
    pub struct Undecided;

    /// A set of nodes that accepts quorum calls.
    pub trait QuorumTarget<Q = Undecided> {
        /// Describes a quorum call.
        fn quorum_call<Req, Resp>(
            &self,
            method: &'static Method<Req, Resp>,
            request: Req,
        ) -> QuorumCall<Req, Resp, Q> {
            QuorumCall(method.name, request, PhantomData)
        }
        /// Describes a streaming quorum call.
        fn streaming_call<Req, Resp>(
            &self,
            method: &'static Method<Req, Resp>,
            request: Req,
        ) -> StreamingCall<Req, Resp> {
            StreamingCall(method.name, request, PhantomData)
        }
        /// Describes a multicast.
        fn multicast<Req>(&self, method: &'static Method<Req, ()>, request: Req) -> Multicast<Req> {
            Multicast(method.name, request)
        }
    }

    /// A single node that accepts calls.
    pub trait NodeTarget {
        /// Describes an RPC.
        fn rpc<Req, Resp>(&self, method: &'static Method<Req, Resp>, request: Req) -> Rpc<Req, Resp> {
            Rpc(method.name, request, PhantomData)
        }
        /// Describes a streaming call.
        fn streaming_call<Req, Resp>(
            &self,
            method: &'static Method<Req, Resp>,
            request: Req,
        ) -> StreamingCall<Req, Resp> {
            StreamingCall(method.name, request, PhantomData)
        }
        /// Describes a unicast.
        fn unicast<Req>(&self, method: &'static Method<Req, ()>, request: Req) -> Unicast<Req> {
            Unicast(method.name, request)
        }
    }

    /// A quorum call.
    #[derive(Debug)]
    pub struct QuorumCall<Req, Resp, Q>(pub &'static str, pub Req, PhantomData<(Resp, Q)>);
    /// A streaming call.
    #[derive(Debug)]
    pub struct StreamingCall<Req, Resp>(pub &'static str, pub Req, PhantomData<Resp>);
    /// A multicast.
    #[derive(Debug)]
    pub struct Multicast<Req>(pub &'static str, pub Req);
    /// An RPC.
    #[derive(Debug)]
    pub struct Rpc<Req, Resp>(pub &'static str, pub Req, PhantomData<Resp>);
    /// A unicast.
    #[derive(Debug)]
    pub struct Unicast<Req>(pub &'static str, pub Req);
}

/// Generated code for a service that uses every call type.
pub mod storage {
    #![allow(missing_docs, reason = "messages take their docs from the .proto file")]
    include!("golden/storage.rs");
}

/// Generated code for awkward names. It only has to compile.
mod names {
    #![allow(missing_docs, unreachable_pub, dead_code, reason = "prost generates the messages")]
    include!("golden/names.rs");
}

/// Generated code next to constants that are named after its variables. It only has to compile.
mod beside_constants {
    #![allow(missing_docs, unreachable_pub, dead_code, reason = "prost generates the messages")]
    #![allow(non_upper_case_globals, reason = "these names clash with variables")]
    include!("golden/storage.rs");

    // prost's derive macros bind `ctx` and `f`, so those cannot be tested here.
    const inner: u8 = 0;
    const methods: u8 = 0;
    const request: u8 = 0;
    const service: u8 = 0;
    const updates: u8 = 0;
}

use codegen::{Methods, NodeTarget, QuorumTarget, ServerContext, Service, Status, Updates};
use storage::{
    ReadRequest, ReadResponse, Storage, StorageClient, StorageNodeClient, StorageServer, WriteRequest,
    WriteResponse,
};

struct Memory;

impl Storage for Memory {
    async fn read_rpc(&self, _: &ServerContext, _: ReadRequest) -> Result<ReadResponse, Status> {
        Err(Status)
    }

    async fn write_unicast(&self, _: &ServerContext, _: WriteRequest) {}

    async fn write_multicast(&self, _: &ServerContext, _: WriteRequest) {}

    async fn read_qc(&self, _: &ServerContext, _: ReadRequest) -> Result<ReadResponse, Status> {
        Err(Status)
    }

    async fn write_qc(&self, _: &ServerContext, _: WriteRequest) -> Result<WriteResponse, Status> {
        Err(Status)
    }

    async fn watch(&self, _: &ServerContext, _: ReadRequest, _: Updates<ReadResponse>) -> Result<(), Status> {
        Ok(())
    }
}

#[test]
fn all_methods_are_served() {
    let mut methods = Methods::default();
    StorageServer::new(Memory).clone().register(&mut methods);

    assert_eq!(<StorageServer<Memory> as Service>::NAME, "storage.Storage");
    assert_eq!(
        methods.0,
        [
            "storage.Storage.ReadRPC",
            "storage.Storage.WriteUnicast",
            "storage.Storage.WriteMulticast",
            "storage.Storage.ReadQC",
            "storage.Storage.WriteQC",
            "storage.Storage.Watch",
        ]
    );
}

#[test]
fn all_methods_can_be_called() {
    struct Nodes;
    struct Node;
    impl QuorumTarget for Nodes {}
    impl NodeTarget for Node {}

    let key = || ReadRequest { key: "k".to_owned() };
    let write = || WriteRequest { key: "k".to_owned(), value: Vec::new() };

    assert_eq!(Node.read_rpc(key()).0, "storage.Storage.ReadRPC");
    assert_eq!(Node.write_unicast(write()).0, "storage.Storage.WriteUnicast");
    assert_eq!(Node.write_multicast(write()).0, "storage.Storage.WriteMulticast");
    assert_eq!(Node.read_qc(key()).0, "storage.Storage.ReadQC");
    assert_eq!(Node.watch(key()).0, "storage.Storage.Watch");

    assert_eq!(Nodes.write_multicast(write()).0, "storage.Storage.WriteMulticast");
    assert_eq!(Nodes.read_qc(key()).0, "storage.Storage.ReadQC");
    assert_eq!(Nodes.write_qc(write()).0, "storage.Storage.WriteQC");
    assert_eq!(Nodes.watch(key()).0, "storage.Storage.Watch");
}
