//! The mtimes of a layer's directories, which are set last, because writing into a directory changes them.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _},
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

/// A list of directories and their mtimes. It is kept in an unnamed file, because a small layer can list
/// gigabytes of paths.
pub struct DirectoryTimes(BufWriter<File>);

impl DirectoryTimes {
    /// Creates the file on the filesystem of `dir`.
    pub fn create(dir: &Path) -> io::Result<Self> {
        Ok(Self(BufWriter::new(tempfile::tempfile_in(dir)?)))
    }

    /// Notes an mtime in seconds. `None` stands for zero, unless another note gives the directory a time.
    pub fn note(&mut self, path: &Path, mtime: Option<i64>) -> io::Result<()> {
        self.0.write_all(&[u8::from(mtime.is_some())])?;
        self.0.write_all(&mtime.unwrap_or(0).to_le_bytes())?;
        self.0.write_all(path.as_os_str().as_bytes())?;
        self.0.write_all(&[0])
    }

    /// Calls `set` for each note. The last call for a path has the time that counts.
    pub fn replay(&self, mut set: impl FnMut(&Path, i64)) -> io::Result<()> {
        let mut is_given = [0];
        let mut mtime = [0; 8];
        let mut path = Vec::new();
        for pass in [[0], [1]] {
            let mut file = self.0.get_ref();
            file.rewind()?;
            let mut notes = BufReader::new(file.chain(self.0.buffer()));
            while notes.read(&mut is_given)? > 0 {
                notes.read_exact(&mut mtime)?;
                path.clear();
                notes.read_until(0, &mut path)?;
                path.pop();
                if is_given == pass {
                    set(OsStr::from_bytes(&path).as_ref(), i64::from_le_bytes(mtime));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, path::PathBuf};

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn the_last_given_time_of_each_directory_counts() {
        let mut random = StdRng::seed_from_u64(0);
        let mut expected = BTreeMap::new();
        let mut times = DirectoryTimes::create(&std::env::temp_dir()).unwrap();
        for _ in 0..3000 {
            let path = PathBuf::from(random.random_range(0..1000).to_string());
            let mtime = random.random_bool(0.5).then(|| random.random());
            times.note(&path, mtime).unwrap();
            let time = expected.entry(path).or_insert(0);
            *time = mtime.unwrap_or(*time);
        }
        let mut set = BTreeMap::new();
        times
            .replay(|path, mtime| _ = set.insert(path.to_owned(), mtime))
            .unwrap();
        assert_eq!(set, expected);
    }
}
