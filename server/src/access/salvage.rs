//! Carries users, roles and tokens from a damaged directory to a salvaged one.
//! Access control is never turned off by that: if no copy of the table can be trusted, it is enabled.

use std::io;
use std::path::Path;

use nokv_access::Rules;
use nokv_engine::WriteBatch;
use nokv_placement::state::{AccessRecord, RECORD_CF};
use nokv_proto::accesspb::AccessTable;
use prost::Message as _;

use super::{TABLE_FILE, kept_table};

/// First bytes of placement's records.
const ACCESS: u8 = 0x0c;
const ROLE: u8 = 0x0d;
const USER: u8 = 0x0e;
const TOKEN: u8 = 0x0f;

/// Writes the newest intact table into the directory `to`, and adds placement's records of it to `batch`.
/// `of_placement` is the table in placement's data, if none of that is lost. Returns `None` if no table was intact:
/// access control is then enabled, without users.
///
/// # Errors
/// The disk fails.
pub fn salvage_table(
    (from, to): (&Path, &Path),
    of_placement: Option<AccessTable>,
    batch: &mut WriteBatch,
) -> io::Result<Option<AccessTable>> {
    let of_file = kept_table::read(&from.join(TABLE_FILE))?.and_then(Result::ok);
    let intact = of_file.into_iter().chain(of_placement).filter(|table| Rules::compile(table).is_ok());
    let newest = intact.max_by_key(|table| (table.revision, table.enabled));
    let table = newest.clone().unwrap_or(AccessTable { revision: 1, enabled: true, ..AccessTable::default() });
    let mut put =
        |kind: u8, name: &str, record: Vec<u8>| batch.put(RECORD_CF, &[&[kind], name.as_bytes()].concat(), &record);
    put(ACCESS, "", AccessRecord { revision: table.revision, enabled: table.enabled }.encode_to_vec());
    table.roles.iter().for_each(|role| put(ROLE, &role.name, role.encode_to_vec()));
    table.users.iter().for_each(|user| put(USER, &user.name, user.encode_to_vec()));
    table.tokens.iter().for_each(|token| put(TOKEN, &token.name, token.encode_to_vec()));
    kept_table::write(&to.join(TABLE_FILE), &table)?;
    Ok(newest)
}
