//! The end of a node whose machine has failed: loud, at once, without answering anybody. Whatever was acknowledged is
//! on a quorum's disks; whatever was not must not be answered from a state that may be wrong.

use std::fmt::Display;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nokv_transport::StoreId;

use crate::logging::write_last_words;

/// How long the reason for an exit may take to be written. The log may be on a hung disk.
const LAST_WORDS_MAX: Duration = Duration::from_secs(1);

/// Called when a node must not go on. It does not return to the node's normal course: it ends the process, or, in a
/// test, remembers.
pub type OnFatal = Arc<dyn Fn(&dyn Display) + Send + Sync>;

/// Ends the process with exit code 1. The text goes straight to standard error and the log file, past the log's queue.
pub fn exit_at_once(store: StoreId) -> OnFatal {
    // A node that was given no id learns it from its directory or its cluster.
    let name = if store.0 == 0 { "this store".to_owned() } else { format!("store {store}") };
    Arc::new(move |error| {
        end_with_error(&format!("fatal: {name} cannot continue and is stopping immediately: {error}"));
    })
}

/// Writes `text` to standard error and the log file, and ends the process with exit code 1, even if they block.
pub(crate) fn end_with_error(text: &str) -> ! {
    // If no thread can be started, the text is written without a time limit.
    let _ = thread::Builder::new().spawn(|| {
        thread::sleep(LAST_WORDS_MAX);
        end_process(1);
    });
    write_last_words(text);
    end_process(1)
}

/// Ends the process without running exit handlers: these would tear down the engine under threads that still use it.
pub fn end_process(exit_code: i32) -> ! {
    // SAFETY: `_exit` takes a plain integer, touches no memory of ours and does not return.
    #[allow(unsafe_code)]
    unsafe {
        nix::libc::_exit(exit_code)
    }
}
