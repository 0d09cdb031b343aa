//! Reads a small text file that a person wrote.

pub use skiff_formats::text_file::read;
