//! Tests `Control` with the real state machine, in random worlds with nodes, queues, gangs,
//! priorities, drains and elections. The state machine applies every proposal and checks all
//! invariants after each entry. Once nothing fails any more, every task must finish.

mod cluster;
mod worlds;
