//! Objects with zero values.
