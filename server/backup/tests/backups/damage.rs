//! Every file of a chain or log is removed, emptied, shortened, changed in one bit and replaced by every other file.
//! `verify` and a restore's reads must name it.

use bytes::Bytes;
use nokv_backup::{Error, MemoryTarget, State, Storage, manifest_name};

use crate::{content, in_memory, key, log_content, verify_everything, write_sample, write_sample_log};

/// The contents that replace the file `name`, starting with none.
pub fn damages(target: &MemoryTarget, name: &str) -> Vec<Option<Bytes>> {
    let file = target.file(name).unwrap();
    let mut damages = vec![None, Some([&file[..], &[0]].concat().into())];
    damages.extend((0..file.len()).map(|bytes| Some(file.slice(..bytes))));
    damages.extend((0..file.len()).map(|at| {
        let mut changed = file.to_vec();
        changed[at] ^= 1 << (at % 8);
        Some(Bytes::from(changed))
    }));
    damages.extend(target.names().iter().filter(|other| *other != name).map(|other| target.file(other)));
    damages
}

#[tokio::test]
async fn verify_and_reads_name_every_damaged_file_of_a_log() {
    for key in [None, Some(key("a"))] {
        let (target, storage) = in_memory(key);
        write_sample_log(&storage).await;
        let (names, intact) = (target.names(), verify_everything(&storage).await);
        assert_eq!((names.len(), intact.files, intact.problems, intact.gaps), (7, 7, vec![], vec![]));
        for name in &names {
            let file = target.file(name);
            for damaged in damages(&target, name) {
                // The name of a lost file is known only if another file implies it.
                let expected = match names.iter().position(|it| it == name).filter(|_| damaged.is_none()) {
                    Some(2) => "from timestamp 10 to 20 are missing",
                    Some(3) => "the marker of the task",
                    Some(4) => "from timestamp 20 to 30 are missing",
                    Some(6) => "from timestamp 40 to 50 are missing",
                    _ => name,
                };
                target.set_file(name, damaged);
                match log_content(&storage).await.map_err(|error| error.to_string()) {
                    Ok(records) => assert!(name.contains("markers") && records.len() == 3, "{name}"),
                    Err(error) => assert!(error.contains(name) || expected != name && error.contains("does not cover")),
                }
                let problems = verify_everything(&storage).await.problems;
                assert!(matches!(&problems[..], [only] if only.to_string().contains(expected)), "{name}: {problems:?}");
            }
            target.set_file(name, file);
        }
    }
}

#[tokio::test]
async fn verify_and_reads_name_every_damaged_file() {
    for key in [None, Some(key("a"))] {
        let (target, storage) = in_memory(key);
        write_sample(&storage).await;
        let names = target.names();
        let intact = storage.verify(20).await.unwrap();
        assert_eq!((names.len(), intact.files, intact.problems), (6, 6, vec![]));
        for name in &names {
            let file = target.file(name).unwrap();
            for damaged in damages(&target, name) {
                target.set_file(name, damaged);
                let problems = storage.verify(20).await.unwrap().problems;
                assert!(matches!(&problems[..], [only] if only.to_string().contains(name)), "{name}: {problems:?}");
                assert_eq!(content(&storage, 20).await.unwrap_err(), problems[0]);
            }
            target.set_file(name, Some(file));
        }
    }
}

#[tokio::test]
async fn the_marker_of_the_policy_counts_whatever_its_content_is() {
    let (target, storage) = in_memory(Some(key("a")));
    write_sample(&storage).await;
    storage.mark_policy().await.unwrap();
    for damaged in damages(&target, "policy") {
        target.set_file("policy", damaged.clone());
        assert_eq!(storage.has_policy().await, Ok(damaged.is_some()));
    }
    target.set_down(true);
    assert!(storage.has_policy().await.unwrap_err().is_retryable());
}

#[tokio::test]
async fn a_lost_manifest_is_listed_as_damage() {
    let (target, storage) = in_memory(None);
    write_sample(&storage).await;
    target.set_file(&manifest_name(20), None);
    assert_eq!(storage.backups().await.unwrap()[1].state, State::Damaged(Error::NotFound { file: manifest_name(20) }));
}

#[tokio::test]
async fn a_missing_or_wrong_key_is_not_reported_as_damage() {
    let (_, storage) = in_memory(Some(key("a")));
    write_sample(&storage).await;
    for other in [None, Some(key("b"))] {
        let read = Storage::new(storage.target.clone(), other).manifest(10).await;
        assert!(matches!(read, Err(Error::WrongKey { .. })), "{read:?}");
    }
}

#[tokio::test]
async fn a_plain_backup_is_refused_when_a_key_is_given() {
    let (_, plain) = in_memory(None);
    write_sample(&plain).await;
    let storage = Storage::new(plain.target.clone(), Some(key("a")));
    assert!(storage.manifest(10).await.unwrap_err().to_string().contains("is not encrypted"));
    assert!(storage.chain(20).await.is_err());
    assert_eq!(storage.verify(20).await.unwrap().problems.len(), 1);
    assert!(storage.backups().await.unwrap().iter().all(|entry| matches!(entry.state, State::Damaged(_))));
}

#[tokio::test]
async fn an_unavailable_target_is_not_reported_as_damage() {
    let (target, storage) = in_memory(None);
    write_sample(&storage).await;
    for calls in 0..6 {
        target.set_down_after(calls);
        assert!(storage.verify(20).await.unwrap_err().is_retryable());
    }
}
