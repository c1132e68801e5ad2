#!/usr/bin/env bash
# Wrapper of rustdoc for `make test-callers`, because JSON is an unstable format. In cargo's own environment, the variable
# would make cargo compile the dependencies again.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
