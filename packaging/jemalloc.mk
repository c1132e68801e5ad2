# Release builds add this file to the Makefile of jemalloc, which otherwise does twice the necessary work.

# Rust links only the position-independent objects.
override C_OBJS :=

# Each build begins in an empty folder, and so needs no lists of headers.
override CC_MM :=
