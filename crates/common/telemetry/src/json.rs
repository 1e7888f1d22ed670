//! Writes each log record as one line of JSON.

use std::cell::RefCell;
use std::fmt;
use std::io::{self, Write};
use std::time::SystemTime;

use serde_json::Value;
use slog::{Drain, KV, Key, OwnedKVList, Record, Serializer};

pub(crate) struct JsonFormat<W>(RefCell<W>);

impl<W> JsonFormat<W> {
    pub(crate) fn new(target: W) -> Self {
        Self(RefCell::new(target))
    }
}

impl<W: Write> Drain for JsonFormat<W> {
    type Ok = ();
    type Err = io::Error;

    fn log(&self, record: &Record<'_>, context: &OwnedKVList) -> io::Result<()> {
        let mut fields = Fields::default();
        fields.add("ts", humantime::format_rfc3339_millis(SystemTime::now()).to_string())?;
        fields.add("level", record.level().as_str().to_ascii_lowercase())?;
        fields.add("msg", record.msg().to_string())?;
        record.kv().serialize(record, &mut fields)?;
        context.serialize(record, &mut fields)?;
        let pairs: Vec<String> =
            fields.0.iter().map(|(key, value)| format!("{key}:{value}")).collect();
        // One write, so that a rotation never splits the line.
        self.0.borrow_mut().write_all(format!("{{{}}}\n", pairs.join(",")).as_bytes())
    }
}

/// Keys and values, in the order of the line.
#[derive(Default)]
struct Fields(Vec<(Value, Value)>);

impl Fields {
    /// Keeps the first value of a key, because some collectors refuse lines with repeated keys.
    fn add(&mut self, key: &str, value: impl Into<Value>) -> slog::Result {
        if !self.0.iter().any(|(known, _)| known.as_str() == Some(key)) {
            self.0.push((Value::from(key), value.into()));
        }
        Ok(())
    }
}

/// Keeps values of these types as JSON numbers and booleans. All others become strings.
macro_rules! emit_as_json {
    ($($method:ident: $kind:ty),*) => {
        $(fn $method(&mut self, key: Key, value: $kind) -> slog::Result {
            self.add(key, value)
        })*
    };
}

impl Serializer for Fields {
    emit_as_json!(emit_bool: bool, emit_f32: f32, emit_f64: f64);
    emit_as_json!(emit_u8: u8, emit_u16: u16, emit_u32: u32, emit_u64: u64, emit_usize: usize);
    emit_as_json!(emit_i8: i8, emit_i16: i16, emit_i32: i32, emit_i64: i64, emit_isize: isize);

    fn emit_none(&mut self, key: Key) -> slog::Result {
        self.add(key, Value::Null)
    }

    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.add(key, value.to_string())
    }
}
