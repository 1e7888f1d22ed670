//! Checks the rules of docs/explanation/architecture.md: dependencies between crates, imports
//! between files, purity, and the size of files.

mod dependencies;
mod folders;
mod ids;
mod imports;
mod purity;
mod size;
mod source;
