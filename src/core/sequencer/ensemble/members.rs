//! Ensemble membership and leadership transfer.
//!
//! The first leader logs the membership from its configuration. After that, clients change it with
//! reconfig or, if that is disabled, operators edit the configuration (`server_lists`). Requests
//! get ZooKeeper's checks in ZooKeeper's order. The replication layer decides when a membership
//! takes effect.

use crate::acl::perm;
use crate::executor::OrderedOp;
use crate::handoff::message::{SequencerResponse, SubmitRequest, op};
use crate::prepare::Requester;
use crate::sequencer::context::SequencerContext;
use crate::sequencer::leader::leadership::Leader;
use crate::sequencer::{Sequencer, SequencerEffect};
use falconer_tree::TreeView;
use falconer_tree::path::CONFIG;
use falconer_wire::code::Code;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::extension::opcode::LEAD;
use falconer_wire::members::{Member, Members, MembershipError, NO_SERVER};
use falconer_wire::mutant;
use falconer_wire::request::{ReconfigRequest, Request};
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use falconer_zab::peer::ReplicationView;
use falconer_zab::priority::LeadershipMove;
use falconer_zab::quorum::Ensemble;
use falconer_zab::voters::VersionedMembership;
use falconer_zab::{RoleStatus, TransferOutcome};

/// A proposed membership change. Nothing else is proposed until it commits.
pub(crate) struct PendingReconfig {
    zxid: Zxid,
    /// Session and origin of the request.
    requester: Option<(i64, Origin)>,
}

/// The ensemble's membership, and whether reconfig is enabled.
#[derive(Clone, Debug, Default)]
pub struct MembersConfig {
    /// The membership in the configuration. `None` for a standalone server.
    pub configured: Option<Members>,
    /// The membership in this server's log or snapshot. Takes precedence over `configured`.
    pub known: Option<Members>,
    /// Whether reconfig is allowed (`reconfigEnabled`).
    pub may_change: bool,
}

impl MembersConfig {
    /// Returns the membership in effect at startup and the zxid that established it. `server`: this
    /// server's id.
    pub fn at_start(&self, server: u16) -> (Ensemble, Zxid) {
        let list = self
            .known
            .as_ref()
            .filter(|_| self.configured.is_some())
            .or(self.configured.as_ref());
        list.map_or_else(
            || (Ensemble::alone(server), Zxid::ZERO),
            |members| (Ensemble::from(members), Zxid(members.version)),
        )
    }
}

impl Sequencer {
    /// Returns the state that decides which peers this server links with.
    pub fn replication_view(&self, has_history: bool) -> ReplicationView<'_> {
        let role = self.cx.zab.role_status();
        ReplicationView {
            membership: self.cx.zab.logged_members().or(self.cx.lists.membership()),
            reported: self.cx.lists.reported(),
            requested: self
                .leader
                .as_deref()
                .and_then(|leader| leader.requested.as_ref())
                .or(self.cx.lists.upcoming()),
            leader: if let RoleStatus::Following { leader, .. } = role {
                Some(leader)
            } else {
                None
            },
            has_history,
            serving: self.serves(),
        }
    }

    /// Starts a leadership transfer on an operator's command, and returns whether it has begun.
    pub(crate) fn move_leadership(&mut self, to: LeadershipMove, now_ms: u64) -> bool {
        let has_begun = self.cx.zab.move_leadership(to);
        self.drain_zab_effects(now_ms);
        has_begun
    }

    pub(crate) fn set_server_list(&mut self, configured: Members) {
        self.cx.lists.edit(configured);
    }
}

impl Leader {
    /// Proposes this leader's configured membership if the ensemble has none logged yet.
    pub(crate) fn propose_initial_members(
        &mut self,
        cx: &mut SequencerContext,
        state: &TreeView,
        wall_ms: i64,
    ) {
        if state.members().is_none()
            && let Some(members) = cx.lists.initial_membership(cx.zab.is_alone())
        {
            let zxid = cx.next_zxid();
            self.propose_members(cx, zxid, wall_ms, members, None);
        }
    }

    /// Proposes the configured server list, and returns true, if enough servers run with it.
    pub(crate) fn propose_configured_members(
        &mut self,
        cx: &mut SequencerContext,
        wall_ms: i64,
    ) -> bool {
        let next = cx
            .lists
            .next_membership(|server| cx.zab.has_caught_up(server));
        let Some(members) = next.filter(|_| self.proposes(cx)).cloned() else {
            return false;
        };
        falconer_wire::mark!("edited server list proposed");
        tracing::info!(members = %members.in_one_line(), "applying the configured server list");
        let zxid = cx.next_zxid();
        self.propose_members(cx, zxid, wall_ms, members, None);
        true
    }

    /// Validates a reconfig request and returns the resulting membership.
    pub(crate) fn validate_reconfig(
        &mut self,
        cx: &mut SequencerContext,
        state: &TreeView,
        requester: &Requester<'_>,
        wanted: &ReconfigRequest<'_>,
    ) -> Result<Members, Code> {
        if !cx.config.members.may_change {
            return cx.validate_confirmation(state, requester, wanted);
        }
        if cx.config.members.configured.is_none() {
            return Err(Code::UNIMPLEMENTED);
        }
        let current = state.members().ok_or(Code::RECONFIG_IN_PROGRESS)?;
        let current =
            Members::parse(current).expect("membership was validated before it was proposed");
        if wanted.version != -1 && wanted.version as u64 != current.version {
            return Err(Code::BAD_VERSION);
        }
        let members = requested_members(wanted, &current)
            .map_err(|bad| bad.to_string())
            .and_then(|members| {
                members
                    .servers()
                    .iter()
                    .try_for_each(check_hosts)
                    .map(|()| members)
            })
            .and_then(|members| {
                // A wildcard stays only for a server that no list names, as in ZooKeeper.
                let servers = members
                    .servers()
                    .iter()
                    .map(|server| cx.lists.with_dialable_peer_address(server));
                Members::new(servers.collect(), members.version).map_err(|bad| bad.to_string())
            });
        let members = members.map_err(|bad| {
            cx.rejections.warn(
                requester,
                &format!("reconfig rejected: invalid membership: {bad}"),
            );
            Code::BAD_ARGUMENTS
        })?;
        let permission = requester.require_on(&cx.config.prepare.auth, state, CONFIG, perm::WRITE);
        if !cx.zab.could_commit(&Ensemble::from(&members)) {
            let what = "reconfig rejected: too few of the new voters are connected and caught up \
                        to form a quorum";
            cx.rejections.warn(requester, what);
            if permission.is_ok() {
                self.requested = Some(members);
            }
            return Err(Code::NEW_CONFIG_NO_QUORUM);
        }
        permission?;
        self.requested = None;
        Ok(members)
    }

    /// Handles a request to transfer leadership, which needs the same permission as reconfig. A
    /// leader that steps down does not respond. Instead the next leader is asked whether it is the
    /// requested one ([`op::LEADS`]).
    pub(crate) fn on_transfer_leadership(
        &mut self,
        cx: &mut SequencerContext,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        state: &TreeView,
        wall_ms: i64,
    ) {
        let Some(ids) = self.identities_or_drop(cx, submit.session, origin) else {
            return;
        };
        let Ok(Request::Extension(ExtensionRequest::Lead { server })) =
            Request::decode(LEAD, submit.body)
        else {
            unreachable!("request was validated on arrival")
        };
        let requester = Requester::new(submit.session, &ids, wall_ms, false);
        let may = requester.require_on(&cx.config.prepare.auth, state, CONFIG, perm::WRITE);
        if may.is_err() {
            return self.respond(
                cx,
                origin,
                SequencerResponse::Refused {
                    code: Code::NO_AUTH,
                },
            );
        }
        let server = u16::try_from(server).unwrap_or(NO_SERVER);
        if server == cx.server() || mutant!(NamesLeaderTooEarly) {
            cx.zab.keep_leadership();
            return self.respond_after_barrier(cx, origin);
        }
        if submit.opcode == op::LEADS {
            falconer_wire::mark!("leadership transfer elected a different server");
            return self.respond(
                cx,
                origin,
                SequencerResponse::Refused {
                    code: Code::RECONFIG_IN_PROGRESS,
                },
            );
        }
        match cx.zab.start_transfer(server) {
            TransferOutcome::Begun => self.transfer = Some(*origin),
            TransferOutcome::Unable => self.respond(
                cx,
                origin,
                SequencerResponse::Refused {
                    code: Code::NEW_CONFIG_NO_QUORUM,
                },
            ),
            TransferOutcome::TooSoon => self.respond(
                cx,
                origin,
                SequencerResponse::Refused {
                    code: Code::RECONFIG_IN_PROGRESS,
                },
            ),
        }
    }

    /// Fails the transfer request if its target did not catch up in time. This server stays leader
    /// and accepts a new request.
    pub(crate) fn resolve_aborted_transfer(&mut self, cx: &mut SequencerContext) {
        if !cx.zab.is_transferring()
            && let Some(origin) = self.transfer.take()
        {
            self.respond(
                cx,
                &origin,
                SequencerResponse::Refused {
                    code: Code::RECONFIG_IN_PROGRESS,
                },
            );
        }
    }

    /// Proposes a membership whose version is `zxid`, in a batch of its own so that the replication
    /// layer can find it. `context`: session and origin of the request.
    pub(crate) fn propose_members(
        &mut self,
        cx: &mut SequencerContext,
        zxid: Zxid,
        wall_ms: i64,
        mut members: Members,
        context: Option<(i64, Origin)>,
    ) {
        members.version = zxid.0;
        let text = members.to_string().into();
        cx.proposals.close();
        cx.propose(
            zxid,
            wall_ms,
            0,
            &Origin::default(),
            OrderedOp::Members { text },
        );
        cx.proposals.close();
        self.reconfig = Some(PendingReconfig {
            zxid,
            requester: context,
        });
    }

    /// Adopts a possibly uncommitted membership change from the log, which a new leader must
    /// complete.
    pub(crate) fn adopt_pending_reconfig(&mut self, cx: &SequencerContext) {
        if self.reconfig.is_none() && cx.zab.is_reconfiguring() {
            self.reconfig = Some(PendingReconfig {
                zxid: cx.zab.members_version(),
                requester: None,
            });
        }
    }

    /// Proposes `MembersSettled` once the pending membership is applied. It tells servers that know
    /// the change only from their logs that they no longer need the removed servers, and it
    /// completes the client's request.
    pub(crate) fn complete_reconfig(
        &mut self,
        cx: &mut SequencerContext,
        applied: Zxid,
        wall_ms: i64,
    ) {
        if cx.zab.wants_renewal() || !matches!(cx.zab.role_status(), RoleStatus::Leading { .. }) {
            return;
        }
        if let Some(PendingReconfig {
            requester: context, ..
        }) = self.reconfig.take_if(|changing| changing.zxid <= applied)
        {
            let (session, origin) = context.unwrap_or_default();
            let zxid = cx.next_zxid();
            cx.propose(zxid, wall_ms, session, &origin, OrderedOp::MembersSettled);
        }
    }
}

impl SequencerContext {
    /// Notes a committed membership and passes it to the host.
    pub(crate) fn on_members_committed(&mut self, members: Members) {
        self.lists.set_membership(members.clone());
        self.outbox.push(SequencerEffect::Members(members));
    }

    /// Adopts the membership of a state loaded from a snapshot.
    pub(crate) fn adopt_members_of(&mut self, state: &TreeView) {
        let Some(members) = state.members().and_then(|text| Members::parse(text).ok()) else {
            return;
        };
        self.zab.adopt_membership(VersionedMembership {
            since: Zxid(members.version),
            ensemble: Ensemble::from(&members),
        });
        self.on_members_committed(members);
    }

    /// With reconfiguration disabled, a reconfig can only confirm an edited list, which this
    /// returns. It must name the current version, remove the same voters and change nothing else,
    /// so that no client confirms a wrong file by accident.
    ///
    /// The list is an operator's own, so the right to administer the root suffices. An ensemble
    /// without ACLs then needs no super user.
    fn validate_confirmation(
        &self,
        state: &TreeView,
        requester: &Requester<'_>,
        wanted: &ReconfigRequest<'_>,
    ) -> Result<Members, Code> {
        let ((list, removed), current) = self
            .lists
            .unconfirmed()
            .zip(self.lists.membership())
            .ok_or(Code::RECONFIG_DISABLED)?;
        let requested = requested_members(wanted, current).map_err(|_| Code::RECONFIG_DISABLED)?;
        let stays = |server: &&Member| {
            list.get(server.id).is_some()
                || (!removed.contains(&server.id) && requested.get(server.id).is_some())
        };
        let is_deliberate = wanted.version != -1 || mutant!(ConfirmsByAccident);
        if !is_deliberate
            || !current
                .servers()
                .iter()
                .filter(stays)
                .eq(requested.servers())
        {
            return Err(Code::RECONFIG_DISABLED);
        }
        if wanted.version != -1 && wanted.version as u64 != current.version {
            return Err(Code::BAD_VERSION);
        }
        let require =
            |node, need| requester.require_on(&self.config.prepare.auth, state, node, need);
        require(CONFIG, perm::WRITE).or_else(|_| require("/", perm::ADMIN))?;
        if !self.zab.could_commit(&Ensemble::from(list)) {
            return Err(Code::NEW_CONFIG_NO_QUORUM);
        }
        tracing::info!(
            members = %list.in_one_line(),
            "a client has confirmed the configured server list"
        );
        Ok(list.clone())
    }
}

fn requested_members(
    wanted: &ReconfigRequest<'_>,
    current: &Members,
) -> Result<Members, MembershipError> {
    match &wanted.members {
        Some(all) => Members::parse(all),
        None => current.changed(wanted.joining.as_deref(), wanted.leaving.as_deref()),
    }
}

/// Checks that a server of a requested membership reads back as it was written.
fn check_hosts(server: &Member) -> Result<(), String> {
    if !server.has_valid_hosts() && !mutant!(ProposesMalformedHost) {
        return Err(MembershipError::Server(server.to_string()).to_string());
    }
    Ok(())
}
