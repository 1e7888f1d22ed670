//! The settings of a program, and the values that people write: durations, sizes, addresses.
//!
//! A program declares its settings as one struct that derives `StructOpt`, and implements
//! [`Program`] for it. Each field is one setting:
//!
//! | the setting's | follows from |
//! |---|---|
//! | flag | `long` |
//! | key in a file | the name of the field; for a key in a section, `name = "raft.lease_reads"` |
//! | environment variable | `RAFTGRID_` and the key in capitals |
//! | other names of flag and key | `alias` |
//! | default | `default_value`; a last sentence "Default: …" describes a derived one |
//! | help, and row in the reference | the doc comment: one paragraph of Markdown |
//! | form of the value | the type; a `Vec` is a list with commas |
//!
//! The flag of a list can be repeated if it has `number_of_values = 1`. With the `value_name`
//! `PAIRS`, the items of a list in a file may contain commas. Other attributes of structopt have no
//! effect.
//!
//! A file overrides the default, a variable the file, and a flag the variable. Every value
//! remembers its source, and errors name it.

pub mod bootstrap;
pub mod duration;
mod error;
mod file;
pub mod generated_docs;
mod invalid_value;
mod keys;
pub mod paths;
pub mod program;
mod settings;
pub mod shared;
pub mod size;
pub mod text_file;
pub mod toml_text;
pub mod usage;
pub mod values;

pub use error::SettingsError;
pub use invalid_value::InvalidValue;
pub use keys::{Program, reference_table};
pub use settings::{Origin, Settings};
