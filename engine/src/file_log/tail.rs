//! The in-memory tail of the log: the bytes that are not on disk yet, and the already written part of the last page.
//! Keeping that part allows whole pages to be written without reading them first.

use super::record::PAGE;

const CAPACITY_BYTES: usize = 64 << 10;

/// The last bytes of a file, starting at a page boundary.
#[derive(Debug)]
pub struct Tail {
    pages: Pages,
    /// Offset of the first byte in the file.
    at: u64,
    /// Number of bytes that are on disk, or being written.
    taken: usize,
    /// A spare buffer for the next pages.
    free: Option<Pages>,
}

/// A page-aligned buffer.
#[derive(Debug)]
pub struct Pages {
    /// The allocation. It is never resized, because moving it would break the alignment.
    memory: Vec<u8>,
    /// Offset of the first page in the buffer.
    skipped: usize,
    len: usize,
}

/// Pages that are being written.
#[derive(Debug)]
pub struct Taken {
    /// The pages.
    pub pages: Pages,
    /// The offset of the pages in the file.
    pub at: u64,
}

impl Pages {
    /// A page of zeros.
    pub fn of_zeros() -> Self {
        Self { len: PAGE, ..Self::with_capacity(PAGE) }
    }

    fn with_capacity(bytes: usize) -> Self {
        let memory = vec![0; bytes.next_multiple_of(PAGE) + PAGE];
        let skipped = memory.as_ptr().align_offset(PAGE);
        Self { memory, skipped, len: 0 }
    }

    fn capacity(&self) -> usize {
        self.memory.len() - PAGE
    }

    fn extend(&mut self, bytes: &[u8]) {
        let end = self.len + bytes.len();
        if end > self.capacity() {
            let mut more = Self::with_capacity(end.max(2 * self.capacity()));
            more.extend(self.bytes());
            *self = more;
        }
        let (from, to) = (self.skipped + self.len, self.skipped + end);
        self.memory.get_mut(from..to).expect("there is room for it").copy_from_slice(bytes);
        self.len = end;
    }

    fn bytes(&self) -> &[u8] {
        self.memory.get(self.skipped..self.skipped + self.len).expect("within the memory")
    }

    /// Fills the rest of the last page with zeros.
    fn fill(&mut self) {
        let (from, to) = (self.skipped + self.len, self.skipped + self.len.next_multiple_of(PAGE));
        self.memory.get_mut(from..to).expect("capacities are whole pages").fill(0);
    }

    /// The contents, extended to a whole number of pages.
    pub fn whole(&self) -> &[u8] {
        self.memory.get(self.skipped..self.skipped + self.len.next_multiple_of(PAGE)).expect("within the memory")
    }
}

impl Tail {
    /// Tail of an empty file.
    pub fn new() -> Self {
        Self { pages: Pages::with_capacity(CAPACITY_BYTES), at: 0, taken: 0, free: None }
    }

    /// Offset of the next byte in the file.
    pub fn end(&self) -> u64 {
        self.at + self.pages.len as u64
    }

    /// Number of bytes whose write has not begun.
    pub fn waiting(&self) -> usize {
        self.pages.len - self.taken
    }

    /// Appends `bytes`.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.pages.extend(bytes);
    }

    /// Takes the pages that contain unwritten bytes, if any. The tail keeps a copy of the last partial page.
    pub fn take(&mut self) -> Option<Taken> {
        if self.waiting() == 0 {
            return None;
        }
        let whole = self.pages.len - self.pages.len % PAGE;
        self.pages.fill();
        let mut next = self.free.take().unwrap_or_else(|| Pages::with_capacity(CAPACITY_BYTES));
        next.len = 0;
        next.extend(self.pages.bytes().get(whole..).unwrap_or_default());
        let taken = Taken { pages: std::mem::replace(&mut self.pages, next), at: self.at };
        self.at += whole as u64;
        self.taken = self.pages.len;
        Some(taken)
    }

    /// Reuses the memory of written pages.
    pub fn recycle(&mut self, pages: Pages) {
        if pages.capacity() <= CAPACITY_BYTES {
            self.free = Some(pages);
        }
    }
}
