//! Tests of the controllers: steps alone, the planner alone, and both against the real state
//! machine.

mod placement;
mod planner;
mod steps;
