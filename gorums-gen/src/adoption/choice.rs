//! Chooses the call type setting that applies to a method.

use std::fmt;

use prost_reflect::MethodDescriptor;

use crate::descriptor::{EMPTY, options};
use crate::model::CallType;
use crate::settings::{CallTypeSetting, Scope, Settings};

/// The result of matching the call type settings against a method.
#[derive(Debug, Default)]
pub(super) struct Choice<'a> {
    /// The call type of the most specific setting that can apply.
    pub(super) call_type: Option<CallType>,
    /// The most specific matching setting, if that setting cannot apply to the method.
    pub(super) skip: Option<Skip<'a>>,
}

/// A setting that matches a method, but cannot apply to it.
#[derive(Debug)]
pub(super) struct Skip<'a> {
    pub(super) setting: &'a CallTypeSetting,
    pub(super) scope: Scope,
    pub(super) reason: Reason,
}

/// The reason a setting cannot apply. Its `Display` output completes the phrase "a method with ..".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    Bidirectional,
    ReplyStream,
    RequestStream,
    Reply,
}

impl<'a> Choice<'a> {
    /// Matches the settings against `method`, ignoring paths that are broader than `broadest`.
    pub(super) fn new(settings: &'a Settings, method: &MethodDescriptor, broadest: Scope) -> Self {
        let mut choice = Self::default();
        for (setting, scope) in settings.call_types_of(method) {
            if scope < broadest || options::overrides(method, setting.call_type) {
                continue;
            }

            let Some(reason) = reason_to_skip(method, setting.call_type, scope) else {
                choice.call_type = Some(setting.call_type);
                break;
            };
            choice.skip.get_or_insert(Skip { setting, scope, reason });
        }

        choice
    }
}

fn reason_to_skip(method: &MethodDescriptor, call_type: CallType, scope: Scope) -> Option<Reason> {
    // Like the `multicast` option, the `multicast` setting can turn each message of a request stream into a
    // separate call. This changes the method for gRPC clients, so the setting's path has to name the method
    // explicitly.
    let splits_stream = call_type == CallType::Multicast && scope == Scope::Method;

    match (method.is_client_streaming(), method.is_server_streaming()) {
        (true, true) => Some(Reason::Bidirectional),
        _ if !call_type.is_one_way() => None,
        (_, true) => Some(Reason::ReplyStream),
        (true, _) if !splits_stream => Some(Reason::RequestStream),
        _ => (method.output().full_name() != EMPTY).then_some(Reason::Reply),
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bidirectional => f.write_str("streams in both directions"),
            Self::ReplyStream => f.write_str("a stream of replies"),
            Self::RequestStream => f.write_str("a stream of requests"),
            Self::Reply => write!(f, "a reply other than `{EMPTY}`"),
        }
    }
}
