//! `nokv bench`: hands over to the crate that measures, on a runtime of its own.
//! What a benchmark is and what it needs is said in `nokv-bench`.

use clap::Args;
use nokv_bench::{BenchArgs, BenchError};

use super::exit::{Answer, Failure};
use super::runtime::runtime;
use crate::tls_args::TlsArgs;

#[derive(Debug, Args)]
#[command(mut_args = |arg| arg.global(true))]
pub(super) struct BenchCommandArgs {
    #[command(flatten)]
    pub(super) bench: BenchArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

pub(super) fn run(BenchCommandArgs { bench: mut args, tls }: BenchCommandArgs) -> Result<Answer, Failure> {
    // Variables alone do not encrypt a target: that would change what an existing script measures.
    if tls.is_given() || args.names_https() {
        args.set_tls(tls.load().map_err(Failure::usage)?);
    }
    Ok(Answer::ok(runtime(args.threads())?.block_on(nokv_bench::bench(args))?))
}

impl From<BenchError> for Failure {
    fn from(error: BenchError) -> Self {
        match error {
            BenchError::Setting(text) => Failure::usage(text),
            error => Failure::error(error.to_string()),
        }
    }
}
