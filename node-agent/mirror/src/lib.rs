//! Keeps an exact copy of a directory tree, locally or over a stream.
