//! A printed command is safe to paste.
