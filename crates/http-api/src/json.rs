//! Converts between protobuf and its canonical JSON.

use prost_reflect::prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use raftgrid_rpc::grpcio::RpcStatusCode;

use crate::error::{Answer, ApiError};
use crate::limits::SMALL_BYTES_MAX;

/// Treats an empty text as `{}`.
pub(crate) async fn to_protobuf(descriptor: MessageDescriptor, json: Vec<u8>) -> Answer<Vec<u8>> {
    convert(descriptor, json, parse).await
}

/// Returns one line, without its end.
pub(crate) async fn from_protobuf(descriptor: MessageDescriptor, protobuf: Vec<u8>) -> Answer<String> {
    convert(descriptor, protobuf, print).await
}

/// A large message must not delay the event loop.
async fn convert<T: Send + 'static>(
    descriptor: MessageDescriptor,
    input: Vec<u8>,
    conversion: fn(MessageDescriptor, Vec<u8>) -> Answer<T>,
) -> Answer<T> {
    if input.len() <= SMALL_BYTES_MAX {
        return conversion(descriptor, input);
    }
    tokio::task::spawn_blocking(move || conversion(descriptor, input)).await.map_err(internal)?
}

fn parse(descriptor: MessageDescriptor, json: Vec<u8>) -> Answer<Vec<u8>> {
    if json.is_empty() {
        return Ok(Vec::new());
    }
    let invalid = |error: serde_json::Error| {
        ApiError::new(RpcStatusCode::INVALID_ARGUMENT, format!("invalid {}: {error}", descriptor.name()))
    };
    let mut text = serde_json::Deserializer::from_slice(&json);
    let message = DynamicMessage::deserialize(descriptor.clone(), &mut text).map_err(invalid)?;
    text.end().map_err(invalid)?;
    Ok(message.encode_to_vec())
}

fn print(descriptor: MessageDescriptor, protobuf: Vec<u8>) -> Answer<String> {
    let message = DynamicMessage::decode(descriptor, protobuf.as_slice()).map_err(internal)?;
    serde_json::to_string(&message).map_err(internal)
}

fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(RpcStatusCode::INTERNAL, format!("failed to convert a message: {error}"))
}
