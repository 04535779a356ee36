//! What an installed `nokv` needs: notifications to systemd, completions, manual pages, and units that agree.
//! `scripts/scenarios/package.sh` installs the package itself.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::{PATIENCE, Process, nokv, run};

#[test]
fn a_node_tells_systemd_that_it_is_ready_alive_and_stopping() {
    let dir = TempDir::new().unwrap();
    let (path, workdir) = (dir.path().join("notify"), dir.path().join("data"));
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut command =
        nokv(&["serve", "--addr", "overridden", "--addr", "127.0.0.1:0", "--workdir", workdir.to_str().unwrap()]);
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "400000");
    let node = Process::spawn(&mut command);
    let mut buffer = [0; 512];
    let mut messages = std::iter::from_fn(|| {
        systemd.recv(&mut buffer).ok().map(|size| String::from_utf8_lossy(&buffer[..size]).into_owned())
    });

    let (ready, alive) = (messages.next().unwrap_or_default(), messages.next());
    let put = ready.split_once("gRPC on ").map(|(_, address)| run(&["put", "--addr", address, "k", "v"]).0);
    node.signal("TERM");
    let last = messages.find(|message| message != "WATCHDOG=1");

    assert!(ready.starts_with("READY=1\nSTATUS=store 1"), "{ready}");
    assert_eq!((put, alive.as_deref()), (Some(0), Some("WATCHDOG=1")));
    assert_eq!(last.as_deref(), Some("STOPPING=1\nSTATUS=shutting down"));
}

#[test]
fn bash_completes_commands_and_flags() {
    let dir = TempDir::new().unwrap();
    let script = dir.path().join("nokv.bash");
    std::fs::write(&script, run(&["completions", "Bash"]).1).unwrap();
    let complete = |words: &str| {
        let program = format!(
            r#"source "$0"; COMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
            _nokv nokv "${{COMP_WORDS[-1]}}" "${{COMP_WORDS[-2]}}"; echo "${{COMPREPLY[*]}}""#
        );
        String::from_utf8(Command::new("bash").args(["-c", &program]).arg(&script).output().unwrap().stdout).unwrap()
    };
    assert_eq!(complete("nokv ser"), "serve\n");
    assert_eq!(complete("nokv serve --workd"), "--workdir\n");
    let (code, _, error) = run(&["completions", "csh"]);
    assert!(code == 2 && error.contains("zsh"), "{error}");
}

#[test]
fn manual_pages_cover_nested_commands_and_a_failure_names_the_directory() {
    let dir = TempDir::new().unwrap();
    let pages = dir.path().join("man/man1");
    assert_eq!(run(&["man", pages.to_str().unwrap()]).0, 0);
    let page = pages.join("nokv-cluster-upgrade-finish.1");
    assert!(std::fs::read_to_string(&page).unwrap().contains(r"\-\-addr"));
    let (code, _, error) = run(&["man", page.to_str().unwrap()]);
    assert!(code == 1 && error.contains(page.to_str().unwrap()), "{error}");
}

#[test]
fn the_template_unit_differs_from_the_plain_one_only_by_its_instance() {
    let template = include_str!("../../deploy/systemd/nokv@.service");
    // An instance needs its flags, or it would take the ports of the plain unit.
    let plain = template.replace("-%i", "").replace(" %i", "").replace("EnvironmentFile=", "EnvironmentFile=-");
    assert_eq!(plain, include_str!("../../deploy/systemd/nokv.service"));
}

#[test]
fn the_health_check_of_the_container_allows_for_a_long_start() {
    assert!(include_str!("../../deploy/container/Dockerfile").contains(" --start-period=30m "));
}
