//! Real programs that choose their own address.
