//! Reads fields that today's messages no longer have.

use protobuf::wire_format::WireType;
use protobuf::{CodedInputStream, CodedOutputStream, ProtobufError, UnknownValue};

use crate::rows::RowsError;

/// The fields of an encoded message, in their order.
#[derive(Default)]
pub(super) struct Fields(Vec<(u32, UnknownValue)>);

impl Fields {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, RowsError> {
        let mut input = CodedInputStream::from_bytes(bytes);
        let mut fields = Vec::new();
        while !input.eof().map_err(undecodable)? {
            let (number, wire_type) = input.read_tag_unpack().map_err(undecodable)?;
            if matches!(wire_type, WireType::WireTypeStartGroup | WireType::WireTypeEndGroup) {
                return Err(RowsError("a message has a group".to_owned()));
            }
            fields.push((number, input.read_unknown(wire_type).map_err(undecodable)?));
        }
        Ok(Self(fields))
    }

    /// Returns each value of a field of bytes, text or messages.
    pub(super) fn repeated(&self, number: u32) -> impl Iterator<Item = &[u8]> {
        self.0.iter().filter_map(move |field| match field {
            (found, UnknownValue::LengthDelimited(bytes)) if *found == number => Some(&bytes[..]),
            _ => None,
        })
    }

    /// Returns no bytes if the field is missing.
    pub(super) fn bytes(&self, number: u32) -> &[u8] {
        self.repeated(number).last().unwrap_or_default()
    }

    pub(super) fn message(&self, number: u32) -> Result<Self, RowsError> {
        Self::parse(self.bytes(number))
    }

    pub(super) fn has(&self, number: u32) -> bool {
        self.0.iter().any(|(found, _)| *found == number)
    }

    /// Encodes the message without a field that has another type today.
    pub(super) fn without(&self, number: u32) -> Result<Vec<u8>, RowsError> {
        let mut bytes = Vec::new();
        let mut output = CodedOutputStream::vec(&mut bytes);
        for (found, value) in self.0.iter().filter(|(found, _)| *found != number) {
            output.write_unknown(*found, value.get_ref()).map_err(undecodable)?;
        }
        output.flush().map_err(undecodable)?;
        drop(output);
        Ok(bytes)
    }
}

fn undecodable(error: ProtobufError) -> RowsError {
    RowsError(format!("a message does not decode: {error}"))
}

// The numbers of the fields, by message.
pub(super) const JOB_ROW_JOB: u32 = 1;
pub(super) const JOB_ROW_STATE_DIGEST: u32 = 10;
pub(super) const JOB_AWAITS_OUTPUTS: u32 = 64;
pub(super) const JOB_STATUS: u32 = 68;
pub(super) const ARTIFACT_INLINE: u32 = 31;
pub(super) const KEPT_ROUND_LOOP_STATE: u32 = 6;
pub(super) const LOOP_STATE_ARTIFACTS: u32 = 2;
pub(super) const BATCH_COMMANDS: u32 = 2;
pub(super) const COMMAND_COMMIT_GRADIENT: u32 = 35;
pub(super) const COMMAND_COMMIT_MODEL: u32 = 37;
pub(super) const GRADIENT_INLINE: u32 = 30;
pub(super) const MODEL_STATE_RECEIPTS: u32 = 7;
pub(super) const MODEL_STATE_DIGEST: u32 = 8;
pub(super) const MODEL_INLINE: u32 = 30;
pub(super) const MODEL_STATE_INLINE: u32 = 31;
