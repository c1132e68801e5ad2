//! The host's firewall and routes hold at every moment.
