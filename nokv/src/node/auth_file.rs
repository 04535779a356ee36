//! `--auth-file`: roles, users and tokens of a cluster without placement, the same file on every node. It is looked at
//! as certificates are: every few seconds, and after SIGHUP.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nokv_access::Rules;
use nokv_proto::accesspb::AccessTable;
use nokv_server::access::Access;
use nokv_topology::saved_text;
use slog::{Logger, error, info, warn};
use tokio::signal::unix::{SignalKind, signal};

use crate::auth_text::{TableText, blank_bounds};

/// Interval between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// What a file says.
pub(crate) struct AuthFile {
    pub(crate) table: AccessTable,
    /// A description of each empty prefix or bound.
    pub(crate) blank_bounds: Vec<String>,
}

impl AuthFile {
    /// A node accepts empty bounds, because it must start with the file that it had in release 0.3.
    pub(crate) fn warn_of_blank_bounds(&self, log: &Logger) {
        for why in &self.blank_bounds {
            warn!(log, "a grant in the auth file may allow more than intended"; "why" => why.as_str());
        }
    }
}

/// Reads the file.
///
/// # Errors
/// The text names the file, and says what is wrong with it.
pub(crate) fn read(path: &Path) -> Result<AuthFile, String> {
    let file = read_part(path)?;
    Rules::compile(&file.table).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(file)
}

/// Reads a file that may be a part of a table: its users may have roles that are not in it.
///
/// # Errors
/// The text names the file, and says what is wrong with it.
pub(crate) fn read_part(path: &Path) -> Result<AuthFile, String> {
    let named = |why: &dyn ToString| format!("{}: {}", path.display(), why.to_string());
    let bytes = fs::read(path).map_err(|error| named(&error))?;
    let text = saved_text(&bytes).map_err(|error| named(&error))?;
    let table = TableText::parse(&text).map_err(|error| named(&error))?;
    Ok(AuthFile { table, blank_bounds: blank_bounds(&text) })
}

/// Takes over what the file says now, once it is right; until then what it said before counts. Runs until it is
/// aborted.
pub(crate) async fn keep_current(access: Access, path: PathBuf, mut last: AccessTable, log: Logger) {
    let mut hang_ups = signal(SignalKind::hangup()).ok();
    let mut refused = String::new();
    loop {
        let asked = async {
            match &mut hang_ups {
                Some(hang_ups) => hang_ups.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = asked => refused.clear(),
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
        let taken = match read(&path) {
            Ok(file) if file.table == last => continue,
            Ok(file) => access.take(&file.table).map_err(|error| error.to_string()).map(|()| {
                file.warn_of_blank_bounds(&log);
                last = file.table;
            }),
            Err(why) => Err(why),
        };
        match taken {
            Ok(()) => info!(log, "reloaded the auth file"; "file" => %path.display()),
            Err(why) if why != refused => {
                error!(log, "failed to reload the auth file; keeping the previous permissions"; "why" => &why);
                refused = why;
            }
            Err(_) => {}
        }
    }
}
