//! Reads method options from a `.proto` file.
//!
//! prost-types drops unknown options, including the call types, so this module uses prost-reflect.

use prost_reflect::{MethodDescriptor, ServiceDescriptor};

use crate::model::CallType;

/// The name and field number of an option in `gorums.proto`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MethodOption(&'static str, u32);

pub(crate) const CONCURRENT: MethodOption = MethodOption("gorums.concurrent", 50101);
pub(crate) const PARALLEL: MethodOption = MethodOption("gorums.parallel", 58317);
/// Another name for the default call type, in some versions of Gorums for Go.
const REMOTECALL: MethodOption = MethodOption("gorums.remotecall", 50103);

const CALL_TYPES: [(MethodOption, CallType); 4] = [
    (MethodOption("gorums.rpc", 50001), CallType::Rpc),
    (MethodOption("gorums.unicast", 50002), CallType::Unicast),
    (MethodOption("gorums.multicast", 50003), CallType::Multicast),
    (MethodOption("gorums.quorumcall", 50004), CallType::QuorumCall),
];

impl MethodOption {
    pub(crate) fn is_set(self, method: &MethodDescriptor) -> bool {
        self.value(method) == Some(true)
    }

    fn value(self, method: &MethodDescriptor) -> Option<bool> {
        let Self(name, number) = self;
        let options = method.options();
        let mut extensions = options.extensions();
        let (_, value) =
            extensions.find(|(option, _)| option.full_name() == name && option.number() == number)?;
        value.as_bool()
    }
}

/// Returns whether a method has any `gorums.proto` option.
pub(crate) fn is_marked(method: &MethodDescriptor) -> bool {
    method.options().extensions().any(|(extension, _)| extension.full_name().starts_with("gorums."))
}

pub(crate) fn has_marked_method(service: &ServiceDescriptor) -> bool {
    service.methods().any(|method| is_marked(&method))
}

/// Returns the call types that the method's options select. A valid method has at most one.
pub(crate) fn call_types(method: &MethodDescriptor) -> Vec<CallType> {
    let chosen = CALL_TYPES.into_iter().filter(|(option, _)| option.is_set(method));
    chosen.map(|(_, call_type)| call_type).collect()
}

/// Returns whether the method's options override a setting for `call_type`. They do if they select any call
/// type, or if they set the option for `call_type` to `false`.
pub(crate) fn overrides(method: &MethodDescriptor, call_type: CallType) -> bool {
    REMOTECALL.is_set(method)
        || CALL_TYPES
            .into_iter()
            .any(|(option, other)| option.value(method).is_some_and(|is_set| is_set || other == call_type))
}

/// Returns whether `idempotency_level` marks the method as idempotent, or `None` if the option is not set.
pub(crate) fn is_idempotent(options: &prost_types::MethodOptions) -> Option<bool> {
    use prost_types::method_options::IdempotencyLevel;
    options.idempotency_level.map(|_| match options.idempotency_level() {
        IdempotencyLevel::Idempotent | IdempotencyLevel::NoSideEffects => true,
        IdempotencyLevel::IdempotencyUnknown => false,
    })
}
