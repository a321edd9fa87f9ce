//! The standard gRPC reflection service, which lets tools such as grpcurl discover a server's services.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet, MethodDescriptorProto,
    ServiceDescriptorProto,
};
use tonic_reflection::server::{Builder, Error};

use crate::error::ServerError;
use crate::server::grpc::GrpcServices;
use crate::server::handler::Methods;

impl GrpcServices {
    pub(in crate::server) fn add_descriptors(
        &mut self,
        file_descriptor_sets: &[&[u8]],
    ) -> Result<(), ServerError> {
        builder(file_descriptor_sets).build_v1().map_err(|error| bad_descriptors(&error))?;
        let sets = file_descriptor_sets.iter().map(|set| set.to_vec());
        self.descriptors.get_or_insert_default().extend(sets);
        Ok(())
    }

    /// Adds the reflection services, if reflection is enabled.
    pub(in crate::server) fn add_reflection(&mut self) {
        let Some(mut sets) = self.descriptors.take() else { return };
        sets.push(node_stream().encode_to_vec());
        #[cfg(feature = "health")]
        if self.health.is_some() {
            sets.push(tonic_health::pb::FILE_DESCRIPTOR_SET.to_vec());
        }

        let files = sets.iter().flat_map(|set| FileDescriptorSet::decode(&**set)).flat_map(|set| set.file);
        self.described = Some(files.flat_map(|file| service_names(&file)).collect());

        // Building cannot fail, because `add_descriptors` has validated each set.
        let (Ok(v1), Ok(v1alpha)) = (builder(&sets).build_v1(), builder(&sets).build_v1alpha()) else {
            return;
        };
        self.add(v1);
        self.add(v1alpha);
    }

    /// Warns about protobuf-based gorums services that reflection has no descriptors for.
    pub(in crate::server) fn warn_about_undescribed(&self, methods: &Methods) {
        let Some(described) = &self.described else { return };
        let public = methods.table.iter().filter(|handler| handler.is_protobuf && !handler.is_internal());
        let mut services: BTreeSet<_> =
            public.filter_map(|handler| Some(handler.name().rsplit_once('.')?.0)).collect();
        services.retain(|service| !described.iter().any(|name| name == service));

        if !services.is_empty() {
            tracing::warn!(
                ?services,
                "reflection does not list these services: pass their descriptors to `reflection`; for a \
                 service defined by a trait, write a .proto file that describes it"
            );
        }
    }
}

fn builder(sets: &[impl AsRef<[u8]>]) -> Builder<'_> {
    sets.iter().map(AsRef::as_ref).fold(Builder::configure(), Builder::register_encoded_file_descriptor_set)
}

fn service_names(file: &FileDescriptorProto) -> Vec<String> {
    let dot = if file.package().is_empty() { "" } else { "." };
    file.service.iter().map(|service| format!("{}{dot}{}", file.package(), service.name())).collect()
}

fn bad_descriptors(error: &Error) -> ServerError {
    let reason = match error {
        Error::DecodeError(source) => format!("{error}: {source}"),
        Error::InvalidFileDescriptorSet(_) => error.to_string(),
    };
    ServerError::BadDescriptors { reason }
}

/// Describes the node stream's wire format. `Status` matches `google.rpc.Status`, without the details.
fn node_stream() -> FileDescriptorSet {
    let status = message("Status", &[("code", 1, Type::Int32), ("message", 2, Type::String)]);
    let metadata = message("MetadataEntry", &[("key", 1, Type::String), ("value", 2, Type::String)]);
    let mut envelope = message(
        "Message",
        &[("message_seq_no", 1, Type::Uint64), ("method", 2, Type::String), ("payload", 5, Type::Bytes)],
    );

    let mut entry = field("entry", 4, Type::Message);
    entry.type_name = Some(".stream.MetadataEntry".into());
    entry.set_label(Label::Repeated);
    let mut error = field("status", 3, Type::Message);
    error.type_name = Some(".stream.Status".into());
    envelope.field.extend([error, entry]);

    let stream = MethodDescriptorProto {
        name: Some("NodeStream".into()),
        input_type: Some(".stream.Message".into()),
        output_type: Some(".stream.Message".into()),
        client_streaming: Some(true),
        server_streaming: Some(true),
        ..MethodDescriptorProto::default()
    };

    let service = ServiceDescriptorProto {
        name: Some("Gorums".into()),
        method: vec![stream],
        ..ServiceDescriptorProto::default()
    };

    let file = FileDescriptorProto {
        name: Some("gorums/node_stream.proto".into()),
        package: Some("stream".into()),
        message_type: vec![envelope, status, metadata],
        service: vec![service],
        syntax: Some("proto3".into()),
        ..FileDescriptorProto::default()
    };
    FileDescriptorSet { file: vec![file] }
}

fn message(name: &str, fields: &[(&str, i32, Type)]) -> DescriptorProto {
    let field = fields.iter().map(|(name, number, kind)| field(name, *number, *kind)).collect();
    DescriptorProto { name: Some(name.into()), field, ..DescriptorProto::default() }
}

fn field(name: &str, number: i32, kind: Type) -> FieldDescriptorProto {
    FieldDescriptorProto {
        name: Some(name.into()),
        number: Some(number),
        label: Some(Label::Optional.into()),
        r#type: Some(kind.into()),
        ..FieldDescriptorProto::default()
    }
}
