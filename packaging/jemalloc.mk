# tests/cargo.sh adds this file to the Makefile of jemalloc, to omit work that Rust does not need.

# Rust links only the position-independent objects.
override C_OBJS :=

# Each build begins in an empty folder, and so needs no lists of headers.
override CC_MM :=
