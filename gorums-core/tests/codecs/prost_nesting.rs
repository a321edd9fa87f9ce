//! Pins prost's limit on nested messages, which the guide documents but prost does not export.

use prost::Message;

const DEPTH: usize = 100;

#[derive(Clone, PartialEq, Message)]
struct Link {
    #[prost(message, optional, boxed, tag = "1")]
    next: Option<Box<Link>>,
}

#[test]
fn prost_rejects_messages_nested_beyond_the_documented_depth() {
    let decodes = |depth| {
        let chain = (0..depth).fold(Link::default(), |next, _| Link { next: Some(Box::new(next)) });
        Link::decode(&*chain.encode_to_vec()).is_ok()
    };

    assert!(decodes(DEPTH));
    assert!(!decodes(DEPTH + 1));
}
