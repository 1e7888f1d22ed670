//! Checks the rules of docs/explanation/architecture.md: dependencies between crates, imports
//! between files, purity, the types of errors, the size of files, and the style of lines.

mod dependencies;
mod errors;
mod files;
mod folders;
mod grpc_calls;
mod ids;
mod imports;
mod promises;
mod purity;
mod size;
mod source;
mod style;
