//! Names, numbers and types of the gRPC API, from its descriptors.

use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};

use super::record::Facts;

/// Files of the public API. The scenarios in `upgrade.rs` cover the messages between daemons and on disk.
pub(crate) const PUBLIC: [&str; 14] = [
    "pontoon/v1/services.proto",
    "pontoon/v1/admin.proto",
    "pontoon/v1/objects.proto",
    "pontoon/v1/watch.proto",
    "pontoon/v1/policy.proto",
    "pontoon/v1/addresses.proto",
    "pontoon/v1/events.proto",
    "pontoon/v1/why.proto",
    "pontoon/v1/connections.proto",
    "pontoon/v1/takeover.proto",
    "pontoon/v1/single.proto",
    "pontoon/v1/warnings.proto",
    "pontoon/v1/runtime.proto",
    "pontoon/v1/containers.proto",
];

/// Returns the facts of the public files among `files`.
pub(crate) fn facts(files: &[FileDescriptorProto]) -> Facts {
    let mut facts = Facts::new();
    for file in files.iter().filter(|file| PUBLIC.contains(&file.name())) {
        for service in &file.service {
            for method in &service.method {
                let side = |streams, name: &str| format!("({}{})", if streams { "stream " } else { "" }, &name[1..]);
                let input = side(method.client_streaming(), method.input_type());
                let output = side(method.server_streaming(), method.output_type());
                facts.insert(format!("rpc {}.{}/{}{input} {output}", file.package(), service.name(), method.name()));
            }
        }
        types(file.package(), &file.message_type, &file.enum_type, &mut facts);
    }
    facts
}

fn types(scope: &str, messages: &[DescriptorProto], enums: &[EnumDescriptorProto], facts: &mut Facts) {
    for described in enums {
        let values = described.value.iter();
        facts.extend(
            values.map(|value| format!("enum {scope}.{}.{} = {}", described.name(), value.name(), value.number())),
        );
    }
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        for field in &message.field {
            let oneof = field.oneof_index.and_then(|index| message.oneof_decl.get(usize::try_from(index).ok()?));
            let label = match oneof {
                _ if field.proto3_optional() => "optional ".to_owned(),
                Some(oneof) => format!("oneof {} ", oneof.name()),
                None if field.label() == Label::Repeated => "repeated ".to_owned(),
                None => String::new(),
            };
            let scalar = field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase();
            let kind = field.type_name().strip_prefix('.').unwrap_or(&scalar);
            facts.insert(format!("field {name}.{} = {}: {label}{kind}", field.name(), field.number()));
        }
        types(&name, &message.nested_type, &message.enum_type, facts);
    }
}
