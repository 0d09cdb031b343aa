//! The receiver's side of a pass.

use std::io::{Read, Write};

use crate::{
    Control, Error, Replica, Summary, apply,
    disk::{Flusher, Meter},
    entry::Kind,
    error::Result,
    fill::Filler,
    index,
    link::{End, Link, MAX_KNOWN_PAGES},
    plan,
    record::{Reader, Record, VERSION},
    workspace::{LISTING, PLAN, SCRATCH, Update, Workspace},
};

impl Replica {
    /// Receives one pass of [`crate::send()`], syncs it, and gives it `label`, which needs a still pass.
    ///
    /// If the replica has a label, the update is atomic: whatever fails, it has the old tree and label or the
    /// new ones. Otherwise the tree is updated in place. Either way, blocks that have arrived are not sent
    /// again after an interruption.
    pub fn receive(
        &mut self,
        mut input: impl Read + Send,
        mut output: impl Write + Send,
        label: Option<&str>,
        control: &Control,
    ) -> Result<Summary, Error> {
        let mut link = Link::new(&mut input, &mut output, End::Receiver, control);
        let result = self.pass(Update::Atomic, |replica, work| {
            replica.update(work, &mut link, label)
        });
        let (digest, summary) = result.map_err(|error| link.fail(error))?;
        link.output.write(&Record::Tree(digest))?;
        link.output
            .write(&Record::Done(summary.changed_bytes, summary.changed_entries))?;
        link.output.flush()?;
        Ok(summary)
    }

    fn update(
        &mut self,
        work: &Workspace,
        link: &mut Link<'_>,
        label: Option<&str>,
    ) -> Result<(u128, Summary)> {
        let control = link.control;
        self.is_synced = false;
        match link.read()? {
            Record::Hello(VERSION, false) if label.is_some() => return Err(Error::NotStill),
            Record::Hello(VERSION, _) => link.await_turn()?,
            Record::Hello(version, _) => return Err(Error::Version(version)),
            _ => return Err(Error::Malformed),
        };
        let digest = receive_listing(work, link)?;
        let plan = plan::make(work, digest, plan::Reflinks::Unavailable, control)?;
        let mut requests = work.reader(PLAN)?;
        let flusher = Flusher::new(Some(&work.stage));
        let (summary, growth) = Filler::new(work, &plan, flusher, control)?.run(&mut |patch| loop {
            match next_reply(link, &mut requests)? {
                Record::Content(content) => return Ok(content),
                record => patch.change(&record, link.input.payload())?,
            }
        })?;
        if plan.has_work && !work.is_atomic {
            apply::finish_tree(work, control)?;
            index::rebuild(work, control)?;
        }
        // With `End`, the sender confirms that the source was still.
        let Record::End = next_reply(link, &mut requests)? else {
            return Err(Error::Malformed);
        };
        link.await_turn()?;
        if work.is_atomic && plan.has_work {
            self.commit(work, label, growth, control)?;
        } else {
            if !work.is_atomic {
                self.sync()?;
            }
            control.check()?;
            self.save(label)?;
        }
        Ok((digest, summary))
    }
}

/// Stores the listing, for which only pages that the previous one lacks are sent. Returns the sender's digest
/// of it.
fn receive_listing(work: &Workspace, link: &mut Link<'_>) -> Result<u128> {
    link.output.write(&Record::Seed(work.seed.0))?;
    for (hash, _) in stored_pages(work).take(MAX_KNOWN_PAGES) {
        link.output.write(&Record::Known(hash))?;
    }
    link.end_turn()?;
    let mut stored = stored_pages(work);
    let mut listing = work.writer(SCRATCH)?;
    let mut meter = Meter::new(&work.stage, link.control.floor);
    loop {
        let page = match link.receive()? {
            Record::Page(page) => page,
            Record::Known(known) => stored.find(|(hash, _)| *hash == known).ok_or(Error::Malformed)?.1,
            Record::Tree(digest) => {
                listing.finish_as(work.path(LISTING))?;
                return Ok(digest);
            }
            _ => return Err(Error::Malformed),
        };
        let position = listing.position;
        listing.write(&Record::Page(page))?;
        meter.spend(listing.position - position)?;
    }
}

/// Yields the previous listing's pages with their hashes, as far as it is intact.
fn stored_pages(work: &Workspace) -> impl Iterator<Item = (u128, Vec<u8>)> {
    // The sender transfers the pages that the receiver does not offer.
    let mut listing = work.reader(LISTING).ok();
    std::iter::from_fn(move || match listing.as_mut()?.read() {
        Ok(Record::Page(page)) => Some((work.seed.hash(&page), page)),
        _ => None,
    })
}

/// Reads the sender's next record. Meanwhile, answers each `More` with requests from the plan.
fn next_reply(link: &mut Link<'_>, plan: &mut Reader) -> Result<Record> {
    loop {
        match link.receive()? {
            Record::More => link.await_turn()?,
            record => return Ok(record),
        };
        let end = link.output.position + link.control.limits.batch_bytes;
        while link.output.position < end {
            match plan.read()? {
                Record::Step(step) if step.entry.kind == Kind::File => link
                    .output
                    .write(&Record::Want(step.entry.path, step.entry.attributes.size))?,
                hash @ Record::Hash(_) => link.output.write(&hash)?,
                Record::End => {
                    link.output.write(&Record::End)?;
                    break;
                }
                _ => {}
            }
        }
        link.end_turn()?;
    }
}
