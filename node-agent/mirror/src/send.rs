//! The sender's side of a pass. It keeps no state between passes.

use std::{
    collections::{HashSet, VecDeque},
    io::{Read, Write},
    path::Path,
};

use crate::{
    Control, Error, Pass, Summary,
    entry::Seed,
    error::{Result, shown},
    link::{End, Link, MAX_KNOWN_PAGES, SLACK_BYTES},
    record::{BlockHash, Record, VERSION},
    source::{Source, Target},
};

/// Sends `source` to a [`crate::Replica::receive`]. Succeeds once the receiver has verified, synced and
/// labelled its copy. Either end can be silent for as long as it takes to read its tree.
pub fn send(
    source: &Path,
    pass: Pass,
    mut input: impl Read + Send,
    mut output: impl Write + Send,
    control: &Control,
) -> Result<Summary, Error> {
    let mut sender = Sender {
        link: Link::new(&mut input, &mut output, End::Sender, control),
        requests: VecDeque::new(),
    };
    sender.run(source, pass).map_err(|error| sender.link.fail(error))
}

struct Sender<'a> {
    link: Link<'a>,
    requests: VecDeque<Record>,
}

impl Sender<'_> {
    fn run(&mut self, source: &Path, pass: Pass) -> Result<Summary> {
        let (seed, known) = self.greet(pass)?;
        let mut source = Source::open(source, seed, pass, self.link.control)?;
        let (digest, summary) = source.list(&mut |page| {
            let known = known.get(&seed.hash(&page));
            self.link.send(
                &known.map_or(Record::Page(page), |hash| Record::Known(*hash)),
                &[],
            )
        })?;
        self.link.send(&Record::Tree(digest), &[])?;
        loop {
            let content = match self.request()? {
                Record::Want(path, size) if i64::try_from(size).is_ok() => source.diff(&path, size, self)?,
                Record::End => break,
                _ => return Err(Error::Malformed),
            };
            self.link.send(&Record::Content(content), &[])?;
        }
        let link = &mut self.link;
        link.output.flush()?;
        source.check_still()?;
        link.output.write(&Record::End)?;
        link.end_turn()?;
        match (link.read()?, link.read()?) {
            (Record::Tree(copied), Record::Done(changed_bytes, changed_entries)) if copied == digest => {
                link.control.set_bytes(summary.total_bytes);
                Ok(Summary {
                    changed_bytes,
                    changed_entries,
                    ..summary
                })
            }
            _ => Err(Error::Mismatch(shown(b""))),
        }
    }

    /// Returns the receiver's seed, and the pages that it has.
    fn greet(&mut self, pass: Pass) -> Result<(Seed, HashSet<u128>)> {
        self.link
            .output
            .write(&Record::Hello(VERSION, pass == Pass::Still))?;
        self.link.end_turn()?;
        let Record::Seed(seed) = self.link.read()? else {
            return Err(Error::Malformed);
        };
        let mut known = HashSet::new();
        for _ in 0..=MAX_KNOWN_PAGES {
            match self.link.read()? {
                Record::Known(hash) => known.insert(hash),
                Record::Turn(_) => return Ok((Seed(seed), known)),
                _ => break,
            };
        }
        Err(Error::Malformed)
    }

    /// Takes the receiver's next request, and fetches a batch of them if necessary.
    fn request(&mut self) -> Result<Record> {
        let link = &mut self.link;
        if self.requests.is_empty() {
            link.control.check()?;
            link.output.write(&Record::More)?;
            link.end_turn()?;
            let limit = link.input.position + link.control.limits.batch_bytes + SLACK_BYTES;
            loop {
                match link.read()? {
                    Record::Turn(bytes) => {
                        link.control.set_bytes(bytes);
                        break;
                    }
                    record @ (Record::Want(..) | Record::Hash(_) | Record::End)
                        if link.input.position < limit =>
                    {
                        self.requests.push_back(record)
                    }
                    _ => return Err(Error::Malformed),
                }
            }
        }
        self.requests.pop_front().ok_or(Error::Malformed)
    }
}

impl Target for Sender<'_> {
    fn hash_before(&mut self, end: u64) -> Result<Option<BlockHash>> {
        match self.request()? {
            Record::Hash(hash) if hash.block < end => return Ok(Some(hash)),
            other => self.requests.push_front(other),
        }
        Ok(None)
    }

    fn change(&mut self, record: &Record, payload: &[u8]) -> Result<()> {
        self.link.send(record, payload)
    }
}
