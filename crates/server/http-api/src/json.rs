//! Converts between protobuf and its canonical JSON, or the JSON of etcd.

use prost_reflect::prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use raftgrid_base::panics::contain;
use raftgrid_rpc::grpcio::RpcStatusCode;

use crate::error::{Answer, ApiError};
use crate::limits::{ETCD_MESSAGES_MAX, SMALL_BYTES_MAX};

/// Treats an empty text as `{}`.
pub(crate) async fn to_protobuf(descriptor: MessageDescriptor, json: Vec<u8>) -> Answer<Vec<u8>> {
    convert(descriptor, json, parse).await
}

/// Returns one line, without its end.
pub(crate) async fn from_protobuf(
    descriptor: MessageDescriptor,
    protobuf: Vec<u8>,
) -> Answer<String> {
    convert(descriptor, protobuf, print).await
}

/// Returns the messages that follow each other in the text, and at least one. Ignores unknown
/// fields.
pub(crate) async fn from_etcd(
    descriptor: MessageDescriptor,
    json: Vec<u8>,
) -> Answer<Vec<Vec<u8>>> {
    convert(descriptor, json, parse_etcd).await
}

/// Like `from_protobuf`, with the names that the fields have in `proto/`.
pub(crate) async fn to_etcd(descriptor: MessageDescriptor, protobuf: Vec<u8>) -> Answer<String> {
    convert(descriptor, protobuf, print_etcd).await
}

/// A large message must not delay the event loop.
async fn convert<T: Send + 'static>(
    descriptor: MessageDescriptor,
    input: Vec<u8>,
    conversion: fn(MessageDescriptor, Vec<u8>) -> Answer<T>,
) -> Answer<T> {
    let is_small = input.len() <= SMALL_BYTES_MAX;
    let run = move || contain(|| conversion(descriptor, input)).map_err(internal)?;
    if is_small {
        return run();
    }
    tokio::task::spawn_blocking(run).await.map_err(internal)?
}

fn parse(descriptor: MessageDescriptor, json: Vec<u8>) -> Answer<Vec<u8>> {
    if json.is_empty() {
        return Ok(Vec::new());
    }
    let invalid = |error| invalid(&descriptor, error);
    let mut text = serde_json::Deserializer::from_slice(&json);
    let message = DynamicMessage::deserialize(descriptor.clone(), &mut text).map_err(invalid)?;
    text.end().map_err(invalid)?;
    Ok(message.encode_to_vec())
}

fn print(descriptor: MessageDescriptor, protobuf: Vec<u8>) -> Answer<String> {
    let message = DynamicMessage::decode(descriptor, protobuf.as_slice()).map_err(internal)?;
    serde_json::to_string(&message).map_err(internal)
}

fn parse_etcd(descriptor: MessageDescriptor, json: Vec<u8>) -> Answer<Vec<Vec<u8>>> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut text = serde_json::Deserializer::from_slice(&json);
    let mut messages = Vec::new();
    while text.end().is_err() {
        if messages.len() == ETCD_MESSAGES_MAX {
            return Err(invalid(
                &descriptor,
                format!("a request has at most {ETCD_MESSAGES_MAX} messages"),
            ));
        }
        let message =
            DynamicMessage::deserialize_with_options(descriptor.clone(), &mut text, &options);
        messages.push(message.map_err(|error| invalid(&descriptor, error))?.encode_to_vec());
    }
    messages.resize(messages.len().max(1), Vec::new());
    Ok(messages)
}

fn print_etcd(descriptor: MessageDescriptor, protobuf: Vec<u8>) -> Answer<String> {
    let message = DynamicMessage::decode(descriptor, protobuf.as_slice()).map_err(internal)?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut text = Vec::new();
    message
        .serialize_with_options(&mut serde_json::Serializer::new(&mut text), &options)
        .map_err(internal)?;
    String::from_utf8(text).map_err(internal)
}

fn invalid(descriptor: &MessageDescriptor, why: impl std::fmt::Display) -> ApiError {
    ApiError::new(RpcStatusCode::INVALID_ARGUMENT, format!("invalid {}: {why}", descriptor.name()))
}

fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(RpcStatusCode::INTERNAL, format!("failed to convert a message: {error}"))
}
