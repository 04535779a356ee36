//! Directories behave as the target in memory does, and hold the sample backups.
//! Only allowed locations are opened.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::sync::Arc;

use nokv_backup::{
    DirectoryTarget, Error, Listing, Location, Locations, MemoryTarget, Record, S3Settings, Storage, Target, Window,
};

use crate::{content, key, log_content, verify_everything, write_sample, write_sample_log};

#[tokio::test]
async fn targets_agree() {
    let directory = tempfile::tempdir().unwrap();
    let targets: [&dyn Target; 2] = [&MemoryTarget::default(), &DirectoryTarget::new(directory.path().join("new"))];
    for target in targets {
        assert_eq!(target.list("a").await.unwrap(), Listing::default());
        for (name, content) in [("a/b/c", "1"), ("a/d", "2"), ("a/d", "3"), ("ab", "")] {
            target.put(name, content.into()).await.unwrap();
        }
        assert_eq!(target.get("a/d").await.unwrap(), "3");
        assert_eq!(target.list("a").await.unwrap(), Listing { files: vec!["d".into()], folders: vec!["b".into()] });
        for _ in 0..2 {
            target.delete("a/b/c").await.unwrap();
        }
        assert_eq!(target.get("a/b/c").await, Err(Error::NotFound { file: "a/b/c".into() }));
        assert_eq!(target.find("a/b/c").await, Err(Error::NotFound { file: "a/b/c".into() }));
        assert_eq!(target.find("a/d").await, Ok(()));
        assert_eq!(target.list("a").await.unwrap().folders, [""; 0]);
        assert_eq!(target.list("").await.unwrap(), Listing { files: vec!["ab".into()], folders: vec!["a".into()] });
        assert!(matches!(target.put("../x", "".into()).await, Err(Error::Refused(_))));
    }
}

#[tokio::test]
async fn only_allowed_locations_are_opened() {
    let target = MemoryTarget::default();
    let locations = Locations::new(vec![("s3://bucket/a/".parse().unwrap(), Arc::new(target.clone()))], None);
    for url in ["", "s3://bucket/a/b/"] {
        locations.open(url).unwrap().write("file", b"").await.unwrap();
    }
    assert_eq!(target.names(), ["b/file", "file"]);
    for url in ["s3://bucket", "s3://bucket/ab", "s3://bucket/a/../b", "file:///bucket/a", "s3://id:secret@bucket/a"] {
        assert!(!locations.open(url).unwrap_err().to_string().contains("secret"), "{url}");
    }
    assert!(Locations::default().open("").is_err());
}

#[tokio::test]
async fn an_unrestricted_node_opens_only_backup_files_and_begins_only_in_an_empty_directory() {
    let directory = tempfile::tempdir().unwrap();
    let locations = Locations::unrestricted(|location: &Location| location.target(&S3Settings::default()), None);
    let open = |name: &str| locations.open(directory.path().join(name).to_str().unwrap()).unwrap();
    for folder in ["empty/lost+found", "used/backups/20250101/data", "used/log/2025", "data/empty"] {
        fs::create_dir_all(directory.path().join(folder)).unwrap();
    }
    for file in ["used/notes", "used/backups/20250101/manifest", "data/NOKV"] {
        fs::write(directory.path().join(file), "").unwrap();
    }
    for (name, reason) in [("missing", "does not exist"), ("used", "is not empty"), ("data/empty", "data directory")] {
        assert!(open(name).objection().await.unwrap().is_some_and(|it| it.contains(reason)), "{name}");
    }
    assert!(matches!(open("used").target.get("notes").await, Err(Error::Refused(_))));
    assert_eq!(open("empty").objection().await, Ok(None));
    write_sample(&open("empty")).await;
    assert_eq!(open("empty").objection().await, Ok(None), "it is a location now");
    assert_eq!(sample("0.3-encrypted").objection().await, Ok(None), "it has no claim");
}

fn sample(name: &str) -> Storage {
    let target = DirectoryTarget::new(format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR")));
    Storage::new(Arc::new(target), name.ends_with("encrypted").then(|| key("a")))
}

#[tokio::test]
async fn the_samples_of_all_releases_are_readable() {
    for name in ["0.3", "0.3-encrypted", "0.4", "0.4-encrypted", "0.5", "0.5-encrypted"] {
        let found: Vec<_> = content(&sample(name), 20).await.unwrap().into_values().collect();
        let (x, z) = (Record::put("x", vec![7; 1000], 3, 4), Record::put("z", "", 11, 12));
        assert_eq!(found, [Record::raw("b", "raw"), Record::raw_v2("y", "expires", 99), x, z]);
        let logged = [Record::put("a", "log", 24, 25), Record::delete("z", 31, 32), Record::put("b", "", 41, 42)];
        let storage = sample(name);
        assert_eq!(log_content(&storage).await.unwrap(), logged);
        let windows = storage.windows(&storage.backups().await.unwrap()).await.unwrap();
        assert_eq!(windows, [Window { cluster_id: 7, from: 20, to: 45 }]);
        assert_eq!(verify_everything(&storage).await.files, 13);
    }
}

#[tokio::test]
#[ignore = "writes the samples of a new release into testdata/"]
async fn write_samples() {
    let release = nokv_proto::version::Version::CURRENT;
    for storage in [sample(&release.to_string()), sample(&format!("{release}-encrypted"))] {
        write_sample(&storage).await;
        write_sample_log(&storage).await;
    }
}

#[tokio::test]
async fn a_file_that_is_written_in_pieces_is_read_back_whole() {
    let directory = tempfile::tempdir().unwrap();
    let target = DirectoryTarget::new(directory.path());
    for bytes in [0, 128 << 10, (128 << 10) + 1, 1_000_000] {
        let content: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(bytes).collect();
        target.put("file", content.clone().into()).await.unwrap();
        assert!(target.get("file").await.unwrap() == content, "{bytes} bytes");
    }
}

#[tokio::test]
async fn a_backup_whose_folder_cannot_be_examined_is_not_taken_for_absent() {
    let directory = tempfile::tempdir().unwrap();
    let storage = Storage::new(Arc::new(DirectoryTarget::new(directory.path())), None);
    write_sample(&storage).await;
    let [increment, aside, unmounted] = ["backups/20", "aside", "unmounted"].map(|name| directory.path().join(name));
    fs::rename(&increment, &aside).unwrap();
    for broken in [&increment, &unmounted] {
        symlink(broken, &increment).unwrap();
        assert!(storage.backups().await.unwrap_err().is_retryable());
        assert!(storage.delete(10, false).await.unwrap_err().is_retryable());
        fs::remove_file(&increment).unwrap();
    }
    symlink(&aside, &increment).unwrap();
    assert_eq!(storage.backups().await.unwrap().len(), 2);
}

#[tokio::test]
async fn the_folders_of_a_shared_directory_are_shared_and_files_that_nfs_keeps_are_ignored() {
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), Permissions::from_mode(0o2770)).unwrap();
    let target = DirectoryTarget::new(directory.path());
    target.put("a/b/c", "".into()).await.unwrap();
    assert_eq!(["a", "a/b"].map(|it| fs::metadata(directory.path().join(it)).unwrap().mode() & 0o2070), [0o2070; 2]);
    fs::write(directory.path().join("a/.nfs0001"), "").unwrap();
    assert_eq!(target.list("a").await.unwrap(), Listing { files: Vec::new(), folders: vec!["b".into()] });
}
