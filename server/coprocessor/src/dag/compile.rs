//! Turns a `DAGRequest` into a [`Dag`].
//! Everything that can be wrong with a request is found here, before any row is read.

use prost::Message;

use super::aggregate::Aggregation;
use super::top::Top;
use super::{Dag, Last};
use crate::column::Column;
use crate::datum::Kind;
use crate::error::Error;
use crate::expression::Compiler;
use crate::limits::{COLUMNS_MAX, EXECUTORS_MAX, INDEX_COLUMNS_MAX};
use crate::row::Layout;
use crate::source::Direction;
use crate::tipb::{DagRequest, Executor, executor_type};

const ORDER: Error =
    Error::Malformed("the executors must be a scan, selections, and at most one aggregation, top N or limit");
const NO_BODY: Error = Error::Malformed("an executor lacks the message of its type");

impl Dag {
    pub fn compile(request: DagRequest) -> Result<Dag, Error> {
        Error::check_size(request.executors.len(), EXECUTORS_MAX, "executors")?;
        Error::check_size(request.output_offsets.len(), COLUMNS_MAX, "columns")?;
        let mut executors = request.executors.into_iter().map(Executor::decode);
        let (layout, columns, is_descending) = scan(executors.next().ok_or(ORDER)??)?;

        let mut compiler = Compiler::new(&columns, request.flags);
        let (mut conditions, mut last) = (Vec::new(), None);
        for executor in executors {
            let executor = executor?;
            match executor.tp {
                _ if last.is_some() => return Err(ORDER),
                executor_type::SELECTION => {
                    let compiled = compiler.compile_all(executor.selection.ok_or(NO_BODY)?.conditions)?;
                    // Unlike MySQL, TinySQL rounds a condition, also for the rows that it filters itself.
                    conditions.extend(compiled.into_iter().map(|condition| condition.operand(Kind::Int)));
                }
                _ => last = Some(last_executor(executor, &mut compiler)?),
            }
        }
        let last = last.unwrap_or(Last::Limit(u64::MAX));

        let width = if let Last::Aggregation(aggregation) = &last { aggregation.width() } else { columns.len() };
        let outputs: Vec<usize> = request.output_offsets.iter().map(|&offset| offset as usize).collect();
        if outputs.iter().any(|&position| position >= width) {
            return Err(Error::Malformed("an output offset is beyond the last column"));
        }
        let direction = if is_descending { Direction::Backward } else { Direction::Forward };
        Ok(Dag { layout, columns, direction, conditions, last, outputs, flags: request.flags })
    }
}

fn scan(executor: Executor) -> Result<(Layout, Vec<Column>, bool), Error> {
    match executor.tp {
        executor_type::TABLE_SCAN => {
            let scan = executor.tbl_scan.ok_or(NO_BODY)?;
            Ok((Layout::Table, Column::decode_all(scan.columns, COLUMNS_MAX)?, scan.desc))
        }
        executor_type::INDEX_SCAN => {
            let scan = executor.idx_scan.ok_or(NO_BODY)?;
            Ok((Layout::Index, Column::decode_all(scan.columns, INDEX_COLUMNS_MAX)?, scan.desc))
        }
        _ => Err(ORDER),
    }
}

fn last_executor(executor: Executor, compiler: &mut Compiler<'_>) -> Result<Last, Error> {
    match executor.tp {
        executor_type::LIMIT => Ok(Last::Limit(executor.limit.ok_or(NO_BODY)?.limit)),
        executor_type::TOP_N => Top::compile(executor.top_n.ok_or(NO_BODY)?, compiler).map(Last::Top),
        executor_type::AGGREGATION => {
            Aggregation::compile(executor.aggregation.ok_or(NO_BODY)?, compiler).map(Last::Aggregation)
        }
        executor_type::TABLE_SCAN | executor_type::INDEX_SCAN => Err(ORDER),
        code => Err(Error::Unsupported { what: "executor type", code: code.into() }),
    }
}
