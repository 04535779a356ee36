//! Ends a server under test, and fails the test if the server had panicked.
//! `nokv` aborts at a panic in every profile, so its exit status shows one.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Child;

/// Kills a server, unless it has ended already, and waits for it.
pub fn end(server: &mut Child) {
    let _ = server.kill();
    let signal = server.wait().ok().and_then(|status| status.signal());
    if signal == Some(nix::libc::SIGABRT) {
        let text = format!("the server with process id {} panicked or aborted: see its log", server.id());
        // A second panic would abort the whole test program.
        assert!(std::thread::panicking(), "{text}");
        eprintln!("{text}");
    }
}
