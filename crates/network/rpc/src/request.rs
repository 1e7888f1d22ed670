//! Reads requests, so that a caller can hold neither a slot of the port nor much memory.
//!
//! For a method with a single request, grpcio waits for that request before it shows the call, and
//! holds one of the port's 1,024 slots until then. So servers register all methods with a stream of
//! requests, which looks the same on the wire. They identify the caller first, and then read.

use std::collections::HashMap;
use std::future::Future;
use std::io::Read;
use std::sync::LazyLock;

use futures::{FutureExt, TryStreamExt};
use grpcio::{ClientStreamingSink, MessageReader, RequestStream, RpcStatus, RpcStatusCode};
use protobuf::descriptor::FieldDescriptorProto_Label::LABEL_REPEATED;
use protobuf::descriptor::FieldDescriptorProto_Type::TYPE_MESSAGE;
use protobuf::descriptor::FileDescriptorSet;
use protobuf::wire_format::WireType;
use protobuf::{CodedInputStream, Message, ProtobufResult};

use crate::status::status;

/// Entries of all lists in a request. One takes two bytes on the wire, and hundreds in memory.
pub const LIST_ENTRIES_MAX: usize = 65_536;
/// The parser refuses deeper messages.
const DEPTH_MAX: usize = 100;

/// Returns the first request of a call.
pub async fn read_single<T>(stream: &mut RequestStream<T>) -> Result<T, RpcStatus> {
    let request = stream.try_next().await.map_err(unreadable)?;
    request.ok_or_else(|| status(RpcStatusCode::INTERNAL, "the call has no request"))
}

/// Returns the status for an error of a stream of requests.
pub fn unreadable(error: grpcio::Error) -> RpcStatus {
    match error {
        grpcio::Error::Codec(error) if error.is::<TooManyEntries>() => {
            status(RpcStatusCode::INVALID_ARGUMENT, error.to_string())
        }
        grpcio::Error::Codec(error) => {
            let why = format!("failed to decode the request: {error}; if the client compresses it, turn that off");
            status(RpcStatusCode::INTERNAL, why)
        }
        error => status(RpcStatusCode::CANCELLED, error.to_string()),
    }
}

/// Serves a call with one request and one response. Reads nothing if `caller` is a refusal. Fails only
/// if the caller has ended the call.
pub async fn answer_single<Caller, Req, Resp, F: Future<Output = Result<Resp, RpcStatus>>>(
    caller: Result<Caller, RpcStatus>,
    (mut stream, sink): (RequestStream<Req>, ClientStreamingSink<Resp>),
    serve: impl FnOnce(Caller, Req) -> F,
) -> grpcio::Result<()> {
    let answer = async {
        let (caller, request) = (caller?, read_single(&mut stream).await?);
        let answer = serve(caller, request).await;
        // Takes the end of the stream. Otherwise grpcio cancels the call after its answer, which takes time.
        let _ = stream.try_next().now_or_never();
        answer
    };
    match answer.await {
        Ok(response) => sink.success(response).await,
        Err(status) => sink.fail(status).await,
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the lists of the request have more than {LIST_ENTRIES_MAX} entries; send them in several requests")]
struct TooManyEntries;

/// For each type of message and number of a field: whether it is a list, and its type if that is a message.
type Schema = HashMap<String, HashMap<u32, (bool, Option<String>)>>;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let files = FileDescriptorSet::parse_from_bytes(raftgrid_proto::DESCRIPTORS).expect("they are built in");
    let mut scopes: Vec<_> =
        files.file.iter().map(|file| (file.get_package().to_owned(), file.get_message_type())).collect();
    let mut schema = Schema::new();
    while let Some((scope, messages)) = scopes.pop() {
        for message in messages {
            let name = format!("{scope}.{}", message.get_name()).trim_start_matches('.').to_owned();
            let fields = message.get_field().iter().map(|field| {
                let inner = (field.get_field_type() == TYPE_MESSAGE).then(|| field.get_type_name()[1..].to_owned());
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
    fields.clone().any(|(is_list, _)| *is_list) || fields.any(|(_, inner)| inner.as_deref().is_some_and(has_lists))
}

/// Counts the entries of lists without parsing them. A packed list of numbers counts as one.
fn list_entries(name: &str, input: &mut CodedInputStream<'_>, depth: usize) -> ProtobufResult<usize> {
    let (fields, mut count) = (SCHEMA.get(name), 0);
    while count <= LIST_ENTRIES_MAX && !input.eof()? {
        let (number, wire_type) = input.read_tag_unpack()?;
        let (is_list, inner) = fields.and_then(|fields| fields.get(&number)).unwrap_or(&(false, None));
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
