//! Pontoon does no harm to a host: to its engine, its firewall, its routes, and its administrator's wishes.

mod commands;
mod engine_start;
mod firewall;
mod labels;
mod networks;
