//! `docker cp` between the machine and a node. Source: Docker's reference, "docker container cp".
//!
//! One process packs a tar stream and another unpacks it. The one on the node's side has entered the node, so
//! no link there can lead it to the machine's files.

use std::{
    io::{self, BufRead as _, BufReader},
    os::fd::AsFd as _,
};

use anyhow::{Context as _, Result};

use super::{
    archive::{Unpacker, pack},
    args::CopyArgs,
    node::Node,
};

/// Splits `CONTAINER:PATH`. A local path with a colon begins with a slash or a dot.
pub fn split(place: &str) -> Option<(&str, &str)> {
    if place.starts_with(['/', '.']) {
        return None;
    }
    place.split_once(':')
}

pub fn from_node(node: &Node, source: &str, args: &CopyArgs) -> Result<i32> {
    let (reader, writer) = io::pipe()?;
    let packer = node.fork(&[writer.as_fd()], || {
        pack(source, args.follow_link, &mut &writer).map(|()| 0)
    })?;
    drop(writer);
    let mut stream = BufReader::new(reader);
    // A packer that has written nothing has printed the reason.
    if stream.fill_buf()?.is_empty() {
        return packer.wait();
    }
    if args.destination == "-" {
        io::copy(&mut stream, &mut io::stdout()).context("write the archive")?;
    } else {
        let unpacker = Unpacker {
            destination: &args.destination,
            has_one_source: true,
            keeps_owners: false,
            // A node must not give its programs the user's rights on the machine.
            mode_mask: 0o1777,
        };
        unpacker.run(stream)?;
    }
    packer.wait()
}

pub fn to_node(node: &Node, destination: &str, args: &CopyArgs) -> Result<i32> {
    let unpacker = Unpacker {
        destination,
        has_one_source: args.source != "-",
        keeps_owners: args.archive,
        mode_mask: 0o7777,
    };
    if !unpacker.has_one_source {
        return node
            .fork(&[], || unpacker.run(io::stdin().lock()).map(|()| 0))?
            .wait();
    }
    std::fs::symlink_metadata(&args.source).with_context(|| format!("read {:?}", args.source))?;
    let (reader, writer) = io::pipe()?;
    let child = node.fork(&[reader.as_fd()], || {
        unpacker.run(BufReader::new(&reader)).map(|()| 0)
    })?;
    drop(reader);
    let packed = pack(&args.source, args.follow_link, &mut &writer);
    drop(writer);
    let code = child.wait()?;
    let is_cut_off = |error: &anyhow::Error| {
        let cause = error.downcast_ref::<io::Error>();
        cause.is_some_and(|cause| cause.kind() == io::ErrorKind::BrokenPipe)
    };
    match packed {
        // The unpacker has printed why it stopped reading.
        Err(error) if is_cut_off(&error) => Ok(code),
        packed => packed.map(|()| code),
    }
}
