//! An HTTP reverse proxy.
