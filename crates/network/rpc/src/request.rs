//! Parses requests, so that a caller can't take much memory.

use std::collections::HashMap;
use std::io::Read;
use std::sync::LazyLock;

use grpcio::MessageReader;
use protobuf::descriptor::FieldDescriptorProto_Label::LABEL_REPEATED;
use protobuf::descriptor::FieldDescriptorProto_Type::TYPE_MESSAGE;
use protobuf::descriptor::FileDescriptorSet;
use protobuf::wire_format::WireType;
use protobuf::{CodedInputStream, Message, ProtobufResult};
use raftgrid_grpc::request::TooManyEntries;
pub use raftgrid_grpc::request::{
    LIST_ENTRIES_MAX, answer_single, read_single, receive_error, unreadable,
};

/// The parser refuses deeper messages.
const DEPTH_MAX: usize = 100;

/// For each type of message and number of a field: whether it is a list, and its type if that is a
/// message.
type Schema = HashMap<String, HashMap<u32, (bool, Option<String>)>>;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let files = FileDescriptorSet::parse_from_bytes(raftgrid_proto::DESCRIPTORS)
        .expect("they are built in");
    let mut scopes: Vec<_> = files
        .file
        .iter()
        .map(|file| (file.get_package().to_owned(), file.get_message_type()))
        .collect();
    let mut schema = Schema::new();
    while let Some((scope, messages)) = scopes.pop() {
        for message in messages {
            let name = format!("{scope}.{}", message.get_name()).trim_start_matches('.').to_owned();
            let fields = message.get_field().iter().map(|field| {
                let inner = (field.get_field_type() == TYPE_MESSAGE)
                    .then(|| field.get_type_name()[1..].to_owned());
                (field.get_number() as u32, (field.get_label() == LABEL_REPEATED, inner))
            });
            schema.insert(name.clone(), fields.collect());
            scopes.push((name, message.get_nested_type()));
        }
    }
    schema
});

/// Whether a message can contain a list. The chunks of uploads can't.
fn has_lists(name: &str) -> bool {
    let mut fields = SCHEMA.get(name).into_iter().flat_map(HashMap::values);
    // Only lists lead back to a type that contains them.
    fields.clone().any(|(is_list, _)| *is_list)
        || fields.any(|(_, inner)| inner.as_deref().is_some_and(has_lists))
}

/// Counts the entries of lists without parsing them. A packed list of numbers counts as one.
fn list_entries(
    name: &str,
    input: &mut CodedInputStream<'_>,
    depth: usize,
) -> ProtobufResult<usize> {
    let fields = SCHEMA.get(name);
    let mut count = 0;
    while count <= LIST_ENTRIES_MAX && !input.eof()? {
        let (number, wire_type) = input.read_tag_unpack()?;
        let (is_list, inner) =
            fields.and_then(|fields| fields.get(&number)).unwrap_or(&(false, None));
        count += usize::from(*is_list);
        match inner {
            Some(inner) if wire_type == WireType::WireTypeLengthDelimited && depth <= DEPTH_MAX => {
                let length = input.read_raw_varint64()?;
                let outer = input.push_limit(length)?;
                count += list_entries(inner, input, depth + 1)?;
                input.pop_limit(outer);
            }
            _ => input.skip_field(wire_type)?,
        }
    }
    Ok(count)
}

/// Parses a request, unless its lists are too long.
pub(crate) fn parse<T: Message>(mut reader: MessageReader) -> grpcio::Result<T> {
    let name = || T::descriptor_static().full_name();
    if reader.len() <= 2 * LIST_ENTRIES_MAX || !has_lists(name()) {
        return grpcio::pb_de(reader);
    }
    let mut bytes = Vec::with_capacity(reader.len());
    reader.read_to_end(&mut bytes).map_err(|error| grpcio::Error::Codec(error.into()))?;
    if list_entries(name(), &mut CodedInputStream::from_bytes(&bytes), 0)? > LIST_ENTRIES_MAX {
        return Err(grpcio::Error::Codec(TooManyEntries.into()));
    }
    Ok(T::parse_from_bytes(&bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_for_lists_ends_for_every_message_and_finds_none_in_chunks() {
        let without: Vec<&String> = SCHEMA.keys().filter(|name| !has_lists(name)).collect();
        assert!(without.iter().any(|name| name.ends_with(".GradientChunk")));
        assert!(!without.iter().any(|name| name.ends_with(".RequestOp")));
    }
}
