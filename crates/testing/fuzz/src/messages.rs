//! Encodes a message of any type from its descriptor, with odd values in its fields.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use protobuf::descriptor::FieldDescriptorProto_Label::LABEL_REPEATED;
use protobuf::descriptor::FieldDescriptorProto_Type::*;
use protobuf::descriptor::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use protobuf::{CodedOutputStream, Message, ProtobufResult};
use sha2::{Digest, Sha256};

use crate::choices::Choices;

const DEPTH_MAX: usize = 6;

/// The texts of a field, by a part of its name. `requests` creates the objects that they name.
const WORDS: [(&str, &[&str]); 16] = [
    (
        "task_data",
        &[r#"{"argv":["a"]}"#, r#"{"script":"a.py","inputs":{"a":"x"}}"#, r#"{"n":3}"#, "{}"],
    ),
    ("type", &["command", "train", "python", "matmul", "torchrun"]),
    ("task", &["x", "new", "x/trainer-0", "array/1"]),
    ("job", &["x", "array", "new"]),
    ("artifact", &["x", "x@1", "x/model@latest", "65536", "065536"]),
    ("cron", &["* * * * *", "0 0 31 2 *", "*/7 1-3 L * 5#2", "@every 1s", "@daily"]),
    ("zone", &["UTC", "Europe/Berlin"]),
    ("algorithm", &["sgd", "adamw", "fedavg", "diloco"]),
    ("strategy", &["mean", "median", "trimmed_mean"]),
    ("kind", &["bundle", "log", "cosine", "linear", "step"]),
    ("principal", &["blue/anna", "red/eve", "anna"]),
    ("group", &["blue", "shared", "red"]),
    ("range_end", &["\0", "groups/blue0", "y"]),
    ("key", &["x", "groups/blue/x", "\0", "zone"]),
    ("val", &["x", "1", "-1e999", "[1,2]"]),
    ("", &["x", "new", "default", "a/b", "1", "127.0.0.1:1"]),
];

pub(crate) static FILES: LazyLock<FileDescriptorSet> = LazyLock::new(|| {
    FileDescriptorSet::parse_from_bytes(raftgrid_proto::DESCRIPTORS).expect("built in")
});

/// By full name, such as `.raftgrid.v1.Task`.
static TYPES: LazyLock<BTreeMap<String, &DescriptorProto>> = LazyLock::new(|| {
    let scope =
        |package: &str| if package.is_empty() { String::new() } else { format!(".{package}") };
    let mut scopes: Vec<_> = FILES
        .file
        .iter()
        .map(|file| (scope(file.get_package()), file.get_message_type()))
        .collect();
    let mut types = BTreeMap::new();
    while let Some((scope, messages)) = scopes.pop() {
        for message in messages {
            let name = format!("{scope}.{}", message.get_name());
            scopes.push((name.clone(), message.get_nested_type()));
            types.insert(name, message);
        }
    }
    types
});

/// Returns a message of the package `raftgrid.v1`.
pub(crate) fn message<M: Message>(choices: &mut Choices<'_>) -> M {
    let name = std::any::type_name::<M>().rsplit(':').next().unwrap_or_default();
    M::parse_from_bytes(&encode(choices, &format!(".raftgrid.v1.{name}"), 0))
        .unwrap_or_else(|_| M::new())
}

pub(crate) fn encode(choices: &mut Choices<'_>, type_name: &str, depth: usize) -> Vec<u8> {
    let fields = TYPES[type_name].get_field();
    let mut bytes = Vec::new();
    let mut out = CodedOutputStream::vec(&mut bytes);
    // Most fields stay unset, because each one is a chance to be refused.
    let count = if fields.is_empty() || depth > DEPTH_MAX { 0 } else { choices.below(8) };
    for _ in 0..count {
        let field = &fields[choices.below(fields.len())];
        let copies = if field.get_label() == LABEL_REPEATED { 1 + choices.below(3) } else { 1 };
        (0..copies).try_for_each(|_| write(choices, field, depth, &mut out)).expect("in memory");
    }
    // The fuzzer would never guess the checksums of an upload.
    let number_of = |name| {
        fields.iter().find(|field| field.get_name() == name).map(|field| field.get_number() as u32)
    };
    if !choices.one_in(4)
        && let Some(data) = number_of("data")
        && let Some(crc) = number_of("crc32c")
    {
        let content = choices.short_bytes();
        out.write_bytes(data, &content).expect("in memory");
        let crc_type = fields
            .iter()
            .find(|field| field.get_name() == "crc32c")
            .map(|field| field.get_field_type());
        let write_crc = if crc_type == Some(TYPE_FIXED32) {
            CodedOutputStream::write_fixed32
        } else {
            CodedOutputStream::write_uint32
        };
        write_crc(&mut out, crc, crc32c::crc32c(&content)).expect("in memory");
        number_of("total_bytes").map(|number| out.write_uint64(number, content.len() as u64));
        number_of("digest").map(|number| out.write_bytes(number, &Sha256::digest(&content)));
    }
    out.flush().expect("in memory");
    drop(out);
    bytes
}

fn write(
    choices: &mut Choices<'_>,
    field: &FieldDescriptorProto,
    depth: usize,
    out: &mut CodedOutputStream<'_>,
) -> ProtobufResult<()> {
    let number = field.get_number() as u32;
    let name = field.get_name();
    match field.get_field_type() {
        TYPE_MESSAGE => out.write_bytes(number, &encode(choices, field.get_type_name(), depth + 1)),
        TYPE_BYTES if ["digest", "sha256", "blake3"].iter().any(|word| name.contains(word)) => {
            out.write_bytes(number, &[choices.any(); 32])
        }
        TYPE_STRING | TYPE_BYTES => {
            let words = WORDS
                .iter()
                .find(|(part, _)| name.contains(part))
                .map_or(&[""][..], |(_, words)| words);
            let mut text = choices.text(words).into_bytes();
            if choices.one_in(8) {
                choices.damage(&mut text);
            }
            out.write_bytes(number, &text)
        }
        TYPE_DOUBLE => out.write_double(number, choices.float()),
        TYPE_FLOAT => out.write_float(number, choices.float() as f32),
        TYPE_FIXED32 | TYPE_SFIXED32 => out.write_fixed32(number, choices.number() as u32),
        TYPE_FIXED64 | TYPE_SFIXED64 => out.write_fixed64(number, choices.number()),
        // Ids and epochs are positions in the log.
        TYPE_UINT64 if choices.one_in(4) => {
            out.write_uint64(number, (choices.below(32) as u64) << 16)
        }
        _ => out.write_uint64(number, choices.number()),
    }
}
