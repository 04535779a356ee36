//! What `nokv role` and `nokv auth` do with grants on spaces and buckets.
//! Such a grant holds an id, so it is compared with the name that the id has now.

use std::collections::BTreeSet;

use nokv_proto::accesspb::{Operation, Role};
use nokv_server::names::{NamedGrant, Target};
use nokv_spaces::Space;
use serde_json::{Value, json};

use crate::auth_text::{OperationText, RoleText};
use crate::cli::exit::Failure;
use crate::cli::region::args::ClusterArgs;
use crate::key_view::Names;

/// The spaces that these roles were granted by name.
pub(super) fn granted_spaces(roles: &[Role]) -> BTreeSet<Space> {
    roles.iter().flat_map(|role| NamedGrant::among(&role.grants)).map(|(_, grant)| grant.space).collect()
}

/// Replaces the role's grant of `operation` on this name, whichever id that has. False if it had none.
pub(super) fn replace(role: &mut Role, target: &Target, operation: Operation, new: Option<&NamedGrant>) -> bool {
    let old = NamedGrant::among(&role.grants).filter(|(_, it)| it.target == *target && it.operation == operation);
    let old: Vec<_> = old.map(|(positions, _)| positions).collect();
    let at = old.first().map_or(role.grants.len(), |first| first.start);
    for positions in old.iter().rev() {
        role.grants.drain(positions.clone());
    }
    role.grants.splice(at..at, new.into_iter().flat_map(NamedGrant::ranges));
    !old.is_empty()
}

/// `None` if the names could not be read.
pub(super) fn is_dropped(grant: &NamedGrant, names: Option<&Names>) -> Option<bool> {
    Some(!names?.0.get(&grant.space).is_some_and(|name| grant.target.is(name)))
}

/// `grants` has all key ranges; `named` says which spaces and buckets they stand for.
pub(super) fn role_json(role: &Role, names: Option<&Names>) -> Value {
    let named = NamedGrant::among(&role.grants).map(|(_, grant)| {
        let Target { account, name } = &grant.target;
        let (field, name) =
            if account.is_empty() { ("space", name.clone()) } else { ("bucket", format!("{account}/{name}")) };
        json!({ "operation": OperationText::of(grant.operation), field: name, "dropped": is_dropped(&grant, names) })
    });
    let (named, mut value) = (Vec::from_iter(named), json!(RoleText::of(role)));
    if let Some(fields) = value.as_object_mut().filter(|_| !named.is_empty()) {
        fields.insert("named".to_owned(), named.into());
    }
    value
}

/// Refuses roles from a cluster in which an id stood for another space. An id without a name is harmless: it is not
/// given out while it has a grant.
pub(super) async fn check_import(cluster: &ClusterArgs, roles: &[Role]) -> Result<(), Failure> {
    let names = cluster.names_of(granted_spaces(roles)).await?;
    for role in roles {
        for (_, NamedGrant { target, space, .. }) in NamedGrant::among(&role.grants) {
            if let Some(other) = names.0.get(&space).filter(|name| !target.is(name)) {
                let other = Target { account: other.account.clone(), name: other.name.clone() };
                let text = format!("the grant of role {:?} on {target} would apply to {other} here", role.name);
                let advice = "remove the role's grants on hex:ff4e4b… from the file, and use `nokv role grant` instead";
                return Err(Failure::refused(text).with_advice(advice));
            }
        }
    }
    Ok(())
}
