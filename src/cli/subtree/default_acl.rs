//! The option `--acl` of the commands that create nodes. ACLs are not inherited, so a node in a
//! protected subtree is open unless its creator protects it.

use clap::Args;
use falconer_wire::acl_text::{self, EncodedAcl};
use falconer_wire::request::{AclList, OPEN_ACL};

#[derive(Args, Debug)]
pub(crate) struct DefaultAcl {
    /// ACL of the nodes that this command creates, including parents. With auth::cdrwa, only this
    /// client's identities have access. Default: open to everyone.
    #[arg(
        long = "acl",
        value_name = "ACL",
        env = "FALCONER_ACL",
        hide_env_values = true,
        value_parser = acl_text::typed
    )]
    default_acl: Option<EncodedAcl>,
}

impl DefaultAcl {
    pub(crate) fn given(&self) -> Option<&EncodedAcl> {
        self.default_acl.as_ref()
    }

    pub(crate) fn list(&self) -> AclList<'_> {
        self.default_acl.as_ref().map_or(OPEN_ACL, EncodedAcl::list)
    }
}
