//! A builder for [`Options`]: names what differs from the defaults.
//! It goes on compiling when there are more options.

use std::time::Duration;

use nokv_transport::tls::{Tls, Token};

use crate::options::{Options, ReadFrom, Transport};

/// Builds [`Options`], starting from the defaults: see [`Options::builder`].
#[derive(Clone, Debug, Default)]
#[must_use = "a builder has no effect until `build` is called"]
pub struct OptionsBuilder(Options);

macro_rules! setters {
    ($($option:ident: $type:ty;)*) => {
        impl OptionsBuilder {
            $(
                #[doc = concat!("Sets [`Options::", stringify!($option), "`].")]
                pub fn $option(mut self, $option: $type) -> Self {
                    self.0.$option = $option;
                    self
                }
            )*

            /// The options.
            pub fn build(self) -> Options {
                self.0
            }
        }

        #[cfg(test)]
        const SETTERS: &[&str] = &[$(stringify!($option)),*];
    };
}

setters! {
    deadline: Duration;
    request_timeout: Duration;
    request_timeout_per_mib: Duration;
    write_lock_wait: Duration;
    secondary_grace: Duration;
    lock_ttl_base: Duration;
    lock_ttl_per_mib: Duration;
    lock_ttl_max: Duration;
    key_bytes_max: usize;
    value_bytes_max: usize;
    transaction_keys_max: usize;
    transaction_bytes_max: usize;
    batch_bytes_max: usize;
    batch_keys_max: usize;
    concurrency: usize;
    scan_page_rows: u32;
    background_max: usize;
    one_phase_commit: bool;
    async_commit: bool;
    async_commit_keys_max: usize;
    async_commit_key_bytes_max: usize;
    transport: Transport;
    tls: Option<Tls>;
    token: Option<Token>;
    read_from: ReadFrom;
    seed: u64;
}

impl Options {
    /// A builder that begins with the defaults.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use nokv_client::{Options, ReadFrom};
    ///
    /// let options = Options::builder().deadline(Duration::from_secs(3)).read_from(ReadFrom::Replicas).build();
    /// assert_eq!(options.deadline.as_secs(), 3);
    /// ```
    pub fn builder() -> OptionsBuilder {
        OptionsBuilder::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_can_be_set() {
        let shown = format!("{:#?}", Options::default());
        let fields = shown.lines().filter_map(|line| line.strip_prefix("    ")?.split_once(':'));
        let fields: Vec<&str> = fields.map(|(field, _)| field).filter(|field| !field.starts_with(' ')).collect();
        assert_eq!(fields, SETTERS);
    }
}
