//! The node under which all test nodes are created. One that is the user's is never deleted.

use super::{PlanError, connect};
use crate::args::TargetArgs;
use crate::control::ControlClient;

/// Who has created the root.
#[derive(Clone, Copy)]
pub(crate) enum RootOwner {
    Generator,
    User,
}

impl RootOwner {
    fn remove_test_nodes(self, control: &mut ControlClient, root: &str) -> Result<u64, PlanError> {
        Ok(match self {
            RootOwner::Generator => control.remove_tree(root)?,
            RootOwner::User => control.remove_descendants(root)?,
        })
    }
}

/// Ensures that the root exists and is empty, then creates `directories`.
pub(crate) fn prepare(target: &TargetArgs, directories: &[String]) -> Result<RootOwner, PlanError> {
    let mut control = connect(target)?;
    let root = target.root.as_str();
    let owner = match control.children(root)? {
        None => RootOwner::Generator,
        Some(children) if !children.is_empty() && !target.force => {
            return Err(PlanError::NotEmpty {
                root: root.into(),
                children: children.len(),
            });
        }
        // Even a root without data may be the user's, with an ACL or a quota that a new one lacks.
        Some(_) => {
            check_data(&mut control, target)?;
            if target.force {
                control.remove_descendants(root)?;
            }
            RootOwner::User
        }
    };
    control.create_path(root)?;
    control.create_all(directories)?;
    control.close()?;
    Ok(owner)
}

/// Returns whether the root has data, which no run gives it. That is an error without `--force`.
fn check_data(control: &mut ControlClient, target: &TargetArgs) -> Result<bool, PlanError> {
    let has_data = !control.readable_data(&target.root)?.is_empty();
    if has_data && !target.force {
        return Err(PlanError::Refused(format!(
            "{} has data, so it is not the load generator's. Choose another --root, or use --force \
             to keep that node and delete everything below it",
            target.root
        )));
    }
    Ok(has_data)
}

/// Deletes what a run has created. Returns the number of nodes deleted.
pub(crate) fn remove_test_nodes(target: &TargetArgs, owner: RootOwner) -> Result<u64, PlanError> {
    let mut control = connect(target)?;
    let gone = owner.remove_test_nodes(&mut control, &target.root)?;
    control.close()?;
    Ok(gone)
}

/// Deletes the test nodes, and leaves the root for more.
pub(crate) fn empty(target: &TargetArgs) -> Result<u64, PlanError> {
    remove_test_nodes(target, RootOwner::User)
}

/// Deletes what earlier runs have left. Returns the number of nodes deleted.
pub(crate) fn clean(target: &TargetArgs) -> Result<u64, PlanError> {
    let mut control = connect(target)?;
    let has_data = check_data(&mut control, target)?;
    control.close()?;
    let owner = if has_data {
        RootOwner::User
    } else {
        RootOwner::Generator
    };
    remove_test_nodes(target, owner)
}
