//! Tests of round trips, and tests with random logs.

mod fuzz;
mod messages;
mod random;
