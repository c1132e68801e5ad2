//! A malformed label opens nothing, and a label without effect is named.
