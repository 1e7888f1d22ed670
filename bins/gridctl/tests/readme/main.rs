//! The documentation, against the real programs.

mod commands;
mod console;
mod markdown;
mod reference;
mod sandbox;
