//! What all commands share: their errors ([`failure`]), their tables and JSON ([`output`]), and the
//! handling of Ctrl-C ([`interrupt`]).

pub mod failure;
pub mod interrupt;
pub mod output;
