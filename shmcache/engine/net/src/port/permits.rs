//! The port's side of local reads by Redis clients: the handshake, each connection's permit, and the view (docs/internals/library.md).

use super::connection::{Closing, Connection, Flow, Replies};
use super::{lock, Context, Options};
use ::permits::issuer::{Issuer, Permit};
use ::permits::layout::{Grant, Traffic, PERMIT_US};
use ::permits::view::{ClusterRule, Memory, View};
use ::permits::OLDEST_READER_VERSION;
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use shm::clock::boot_us;
use std::sync::{Arc, Mutex};

/// Keeps the view as the threads have topology and options.
pub struct Permits {
    issuer: Arc<Issuer>,
    state: Mutex<(Option<Memory>, Options, Option<View>)>,
}

impl Permits {
    pub fn new(issuer: Issuer) -> Permits {
        Permits {
            issuer: Arc::new(issuer),
            state: Mutex::default(),
        }
    }

    pub fn set_memory(&self, memory: Option<Memory>) {
        self.change(|own, _| *own = memory);
    }

    pub fn set_options(&self, options: &Options) {
        self.change(|_, own| *own = options.clone());
    }

    fn change(&self, work: impl FnOnce(&mut Option<Memory>, &mut Options)) {
        let (memory, options, published) = &mut *lock(&self.state);
        work(memory, options);
        let (hard_bytes, soft_bytes, _) = options.output[0];
        let limits = [hard_bytes, soft_bytes].into_iter().filter(|&bytes| bytes > 0);
        let view = memory.clone().filter(|_| !options.checks_all).map(|memory| View {
            memory,
            rule: options.redirects.as_ref().map(|redirects| ClusterRule {
                slots: redirects.served(),
                is_primary: redirects.is_primary,
            }),
            unread_bytes_max: limits.min().map_or(u64::MAX, |bytes| bytes as u64),
        });
        if view != *published {
            self.issuer.publish(view.as_ref());
            *published = view;
        }
    }
}

pub(super) struct Permitted {
    permit: Permit,
    /// The connection's traffic at the end of the handshake; None until its reply is flushed.
    base: Option<Traffic>,
}

impl Connection {
    /// CLIENT SHM. It needs no login: file permissions decide who can map the data.
    pub(super) fn greet(&mut self, cx: &mut Context, args: &Args) -> Result<Flow, Fail> {
        if !self.queue.units.is_empty() {
            return Ok(Flow::Again);
        } else if self.exec.is_replaying() || self.is_special() {
            return Err(Fail::err("CLIENT SHM is not allowed in this context"));
        } else if int_arg(args[2])? < OLDEST_READER_VERSION as i64 {
            return Err(Fail::err(format!(
                "the data need reader version {OLDEST_READER_VERSION} or later"
            )));
        }
        self.permitted = None;
        let permit = cx.shared.permits.as_ref().and_then(|permits| permits.issuer.issue(self.id));
        let permit = permit.ok_or(Fail::err("no room in /dev/shm for a permit"))?;
        self.reply(|out| out.status(&permit.ticket().text()));
        self.permitted = Some(Box::new(Permitted { permit, base: None }));
        Ok(Flow::Last)
    }

    /// Whether a read would do more or less than return its result, or bytes may arrive that are no reply.
    pub(super) fn is_special(&self) -> bool {
        self.exec.is_queuing()
            || self.tracking.is_some()
            || self.is_subscribed()
            || self.session.is_monitor
            || self.session.replies != Replies::On
    }

    /// Must precede the sending of replies, so that a client that has read its reply finds the state after it.
    #[inline]
    pub(super) fn renew_permit(&mut self, cx: &Context) {
        let Some(mut own) = self.permitted.take() else { return };
        let total = Traffic {
            requests: self.traffic.requests - self.input.rest().len() as u64,
            replies: self.traffic.replies + self.output.rest().len() as u64,
        };
        let (base, mut terms) = (*own.base.get_or_insert(total), *own.permit.terms());
        let traffic = Traffic {
            requests: total.requests - base.requests,
            replies: total.replies - base.replies,
        };
        terms.grant = match () {
            _ if !self.is_idle() || !self.input.rest().is_empty() || self.closing != Closing::No => Grant::Busy,
            _ if self.session.needs_login || self.session.restriction.as_ref().is_some_and(|user| !user.reads_all) => {
                Grant::Denied
            }
            _ if self.is_special() || self.may_need_primary(cx) => Grant::Special,
            _ => Grant::Granted,
        };
        if traffic != terms.traffic || terms.until_us == 0 {
            // A client that only reads must send something before the idle timeout closes its connection.
            let half_timeout_us = Some(cx.options.idle_timeout.as_micros() as u64 / 2).filter(|&time| time > 0);
            terms.until_us = boot_us() + half_timeout_us.unwrap_or(PERMIT_US).min(PERMIT_US);
        }
        (terms.traffic, terms.database, terms.resp3, terms.reads_stale) =
            (traffic, self.session.database, self.session.resp3, self.session.reads_stale);
        own.permit.write(terms);
        self.permitted = Some(own);
    }
}

#[cfg(test)]
mod tests {
    use super::super::rows::{find, Action};
    use protocol::table::COMMANDS;

    #[test]
    fn the_port_reads_each_command_that_a_library_reads() {
        let local: Vec<_> = COMMANDS.iter().filter(|spec| reads::instance::is_local(spec)).collect();
        assert!(local.len() > 50);
        for spec in local {
            let (row, args) = (find(spec.name.as_bytes()).unwrap(), [spec.name.as_bytes(), b"k"]);
            assert!(
                matches!(row.action, Action::Data(own) if own.command == spec.command),
                "{}",
                spec.name
            );
            assert!(matches!(row.subcommand(&args), Ok(None)) && !protocol::plan::needs_connection(spec, &args));
        }
    }
}
