//! A `SelectResponse`, encoded while its rows arrive, so that they are held once and not twice.
//! Protobuf messages can be concatenated: each chunk is appended as a response of its own.

use prost::Message;

use crate::budget::Budget;
use crate::error::Stop;
use crate::tipb;

/// A chunk ends with the row that takes it to this size.
const CHUNK_BYTES: usize = 32 << 10;

#[derive(Default)]
pub(super) struct Response {
    encoded: Vec<u8>,
    chunk: tipb::Chunk,
}

impl Response {
    /// Adds the row that `write` appends and charges for.
    pub fn push(
        &mut self,
        budget: &mut Budget<'_>,
        write: impl FnOnce(&mut Vec<u8>, &mut Budget<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        write(&mut self.chunk.rows_data, budget)?;
        if self.chunk.rows_data.len() >= CHUNK_BYTES {
            self.end_chunk();
        }
        Ok(())
    }

    pub fn finish(mut self, warnings: Vec<tipb::Error>) -> Vec<u8> {
        if !self.chunk.rows_data.is_empty() {
            self.end_chunk();
        }
        self.encoded.extend(tipb::SelectResponse { warnings, ..Default::default() }.encode_to_vec());
        self.encoded
    }

    fn end_chunk(&mut self) {
        const CHUNKS_FIELD: u32 = 3;
        prost::encoding::message::encode(CHUNKS_FIELD, &self.chunk, &mut self.encoded);
        self.chunk.rows_data.clear();
    }
}
