//! Compares the checkers with each other, with a search through all orders, and with known
//! histories.

mod agreement;
mod generator;
mod known;
mod lives;
