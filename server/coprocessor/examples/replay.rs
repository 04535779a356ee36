//! Replays recorded coprocessor requests from a file, and compares the responses with the recorded ones.
//! Run: `cargo run -p nokv-coprocessor --example replay -- FILE`.
//!
//! Each line of the file is a JSON object: `tp`, `other_error`, `text` (the request for people), and in hex `data`,
//! `ranges`, `pairs` (the visible keys and values) and `response`.

use std::error::Error;
use std::process::ExitCode;

use nokv_coprocessor::testing::{Pairs, Value, rows};
use nokv_coprocessor::tipb::{self, analyze_type};
use nokv_coprocessor::{KeyRange, Request, TYPE_DAG};
use prost::Message;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(serde::Deserialize)]
struct Record {
    tp: i64,
    text: String,
    data: String,
    ranges: Vec<(String, String)>,
    pairs: Vec<(String, String)>,
    response: String,
    other_error: String,
}

fn main() -> Result<ExitCode> {
    let path = std::env::args().nth(1).ok_or("usage: replay FILE")?;
    let (mut equal, mut different) = (0, 0);
    for (number, line) in (1..).zip(std::fs::read_to_string(path)?.lines()) {
        let record: Record = serde_json::from_str(line)?;
        match replay(&record) {
            Ok(()) => equal += 1,
            Err(difference) => {
                different += 1;
                println!("line {number}: {}\n{difference}\n", record.text);
            }
        }
    }
    println!("{equal} equal, {different} different");
    Ok(if different == 0 && equal > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn replay(record: &Record) -> Result<()> {
    let data = hex(&record.data)?;
    let mut pairs = Pairs(hex_pairs(&record.pairs)?.into_iter().collect());
    let ranges: Vec<_> = hex_pairs(&record.ranges)?.into_iter().map(|(start, end)| KeyRange { start, end }).collect();
    let response = Request::decode(record.tp, &data)?.run(&mut pairs, &ranges, &mut |_| true);
    let actual = meaning(record.tp, &data, &response.map_err(|failure| format!("{failure:?}"))?)?;
    let expected = meaning(record.tp, &data, &hex(&record.response)?)?;
    if actual != expected {
        return Err(format!("  recorded: {expected} {}\n  computed: {actual}", record.other_error).into());
    }
    Ok(())
}

/// A response without what the protocol leaves open: the tags of datums, chunks, the order of hashes, and warnings.
fn meaning(tp: i64, request: &[u8], response: &[u8]) -> Result<String> {
    if tp == TYPE_DAG {
        let decoded = tipb::SelectResponse::decode(response)?;
        if let Some(error) = decoded.error {
            return Ok(format!("error {}", error.code));
        }
        let mut rows = rows(response, tipb::DagRequest::decode(request)?.output_offsets.len())?;
        for value in rows.iter_mut().flatten() {
            // TinySQL takes an integer's bits, and its signedness from the column.
            if let Value::Uint(bits) = *value {
                *value = Value::Int(bits as i64);
            }
        }
        return Ok(format!("{rows:?}"));
    }
    if tipb::AnalyzeReq::decode(request)?.tp == analyze_type::INDEX {
        return Ok(format!("{:?}", tipb::AnalyzeIndexResp::decode(response)?));
    }
    let mut decoded = tipb::AnalyzeColumnsResp::decode(response)?;
    decoded.collectors.iter_mut().flat_map(|it| &mut it.fm_sketch).for_each(|sketch| sketch.hashset.sort_unstable());
    Ok(format!("{decoded:?}"))
}

fn hex_pairs(pairs: &[(String, String)]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
    pairs.iter().map(|(first, second)| Ok((hex(first)?, hex(second)?))).collect()
}

fn hex(text: &str) -> Result<Vec<u8>> {
    text.as_bytes().chunks(2).map(|digits| Ok(u8::from_str_radix(str::from_utf8(digits)?, 16)?)).collect()
}
