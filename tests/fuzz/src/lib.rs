//! The `main` of the fuzz targets in a build without libFuzzer.

use std::{env, fs, panic, process};

/// Calls `check` with the content of each file that the command line names. The first panic, also one in a
/// spawned task, prints its input and ends the process with a failure.
pub fn replay(check: fn(&[u8])) {
    for path in env::args_os().skip(1) {
        let input = match fs::read(&path) {
            Ok(input) => input,
            Err(error) => {
                eprintln!("cannot read {path:?}: {error}");
                process::exit(2);
            }
        };
        let escaped = input.escape_ascii().to_string();
        panic::set_hook(Box::new(move |panic| {
            eprintln!("{panic}\ninput: b\"{escaped}\"");
            process::exit(1);
        }));
        check(&input);
    }
}
