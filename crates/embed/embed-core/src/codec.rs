//! Encodes the embedder's types as CBOR. It names fields, so types can gain some, and it keeps
//! every float as it is.

use raftgrid_base::BoxError;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, BoxError> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes)?;
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    Ok(ciborium::from_reader(bytes)?)
}
