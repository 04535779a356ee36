//! Commands of scripts about keyspaces: `create-keyspace NAME config=KEY.VALUE/…`, `keyspace-state NAME STATE`,
//! `configure NAME set=KEY.VALUE/… drop=KEY/… if=KEY.VALUE/…`, `keyspaces`, and `part ID`, as if a client loaded one.

use std::collections::BTreeMap;

use nokv_placement::schedule::is_parted;
use nokv_placement::state::{Command, KeyspaceRef};
use nokv_proto::keyspacepb::KeyspaceState;

use crate::scripts::arguments::Arguments;
use crate::scripts::{Output, World, show};

impl World {
    pub fn run_on_keyspaces(&mut self, name: &str, arguments: &mut Arguments) -> Option<Output> {
        Some(match name {
            "create-keyspace" => self.create_keyspace(arguments),
            "keyspace-state" => self.keyspace_state(arguments),
            "configure" => self.configure(arguments),
            "keyspaces" => Ok(self.state.keyspaces_from(0).map(show::keyspace).collect()),
            "part" => self.part(arguments),
            _ => return None,
        })
    }

    fn create_keyspace(&mut self, arguments: &mut Arguments) -> Output {
        let config = pairs(arguments, "config").into_iter().collect();
        self.decide(Command::CreateKeyspace { name: arguments.word()?, config })
    }

    fn keyspace_state(&mut self, arguments: &mut Arguments) -> Output {
        let named: String = arguments.word()?;
        let keyspace = named.parse().map_or_else(|_| KeyspaceRef::Name(named), KeyspaceRef::Id);
        let state = KeyspaceState::from_str_name(&arguments.word::<String>()?).ok_or("no such state")?;
        self.decide(Command::SetKeyspaceState { keyspace, state })
    }

    fn configure(&mut self, arguments: &mut Arguments) -> Output {
        let present = |pairs: Vec<(String, String)>| pairs.into_iter().map(|(key, value)| (key, Some(value)));
        let mut changes: BTreeMap<_, _> = present(pairs(arguments, "set")).collect();
        changes.extend(arguments.list("drop").into_iter().map(|key| (key, None)));
        let expected = present(pairs(arguments, "if")).collect();
        self.decide(Command::ConfigureKeyspace { name: arguments.word()?, changes, expected })
    }

    fn part(&mut self, arguments: &mut Arguments) -> Output {
        let id = arguments.word()?;
        if is_parted(&self.state, id) {
            return Ok("it has regions of its own\n".to_owned());
        }
        let steps = self.scheduler.part_keyspace(&self.state, id, self.now_ms);
        Ok(steps.iter().map(crate::scripts::schedule_commands::show_step).collect())
    }
}

fn pairs(arguments: &mut Arguments, key: &str) -> Vec<(String, String)> {
    let pair = |text: String| text.split_once('.').map(|(key, value)| (key.to_owned(), value.to_owned()));
    arguments.list(key).into_iter().filter_map(pair).collect()
}
