//! The times at which a program is stopped, so that it never outlives the session that covers it.
//!
//! The command postpones a kernel timer whenever a server has confirmed the session, and the
//! supervisor waits for that timer. The program therefore ends in time even if the command is
//! suspended. The timer also runs while the machine sleeps, as the session's timeout does.

use crate::connection::ClientConnection;
use falconer_host::clock::boot_time;
use rustix::io::retry_on_intr;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use signal_hook::consts::SIGCHLD;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The program gets SIGTERM 1/6 and SIGKILL 1/24 of the session timeout before the session can
/// expire.
const SIGTERM_MARGIN_DIVISOR: u32 = 6;
const SIGKILL_MARGIN_DIVISOR: u32 = 24;

/// What is due for the program.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    Nothing,
    Terminate,
    Kill,
}

/// The command's side of the timer. Its times are readings of [`boot_time`].
pub(super) struct SessionDeadline {
    timer: OwnedFd,
    terminate_at: Duration,
    kill_at: Duration,
}

impl SessionDeadline {
    pub(super) fn new(connection: &ClientConnection) -> io::Result<SessionDeadline> {
        let mut deadline = SessionDeadline {
            timer: timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?,
            terminate_at: Duration::ZERO,
            kill_at: Duration::ZERO,
        };
        deadline.postpone(connection)?;
        Ok(deadline)
    }

    pub(super) fn timer(&self) -> BorrowedFd<'_> {
        self.timer.as_fd()
    }

    /// Moves the deadline to what the servers have confirmed so far. Returns what is due by the
    /// previous deadline, on which the supervisor may have acted already.
    pub(super) fn renew(&mut self, connection: &ClientConnection) -> io::Result<Due> {
        let previous = (self.terminate_at, self.kill_at);
        self.postpone(connection)?;
        Ok(due_by(previous))
    }

    pub(super) fn due(&self) -> Due {
        due_by((self.terminate_at, self.kill_at))
    }

    /// Returns the time until the signal that follows `sent` is due.
    pub(super) fn remaining_after(&self, sent: Due) -> Duration {
        let next = match sent {
            Due::Nothing => self.terminate_at,
            Due::Terminate | Due::Kill => self.kill_at,
        };
        next.saturating_sub(boot_time())
    }

    fn postpone(&mut self, connection: &ClientConnection) -> io::Result<()> {
        let expiry = connection.earliest_expiry();
        let timeout = connection.session_timeout();
        let terminate_at = expiry - timeout / SIGTERM_MARGIN_DIVISOR;
        // A timer that has fired would fire again, which the supervisor takes for the second step.
        if terminate_at == self.terminate_at {
            return Ok(());
        }
        self.terminate_at = terminate_at;
        self.kill_at = expiry - timeout / SIGKILL_MARGIN_DIVISOR;

        let timespec = |time| Timespec::try_from(time).map_err(io::Error::other);
        let times = Itimerspec {
            it_value: timespec(self.terminate_at)?,
            it_interval: timespec(self.kill_at - self.terminate_at)?,
        };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &times)?;
        Ok(())
    }
}

fn due_by((terminate_at, kill_at): (Duration, Duration)) -> Due {
    match boot_time() {
        now if now >= kill_at => Due::Kill,
        now if now >= terminate_at => Due::Terminate,
        _ => Due::Nothing,
    }
}

/// The supervisor's side of the timer. By default there is no timer, and nothing is ever due.
#[derive(Default)]
pub(super) struct DeadlineWatch {
    expirations: Arc<AtomicU64>,
}

impl DeadlineWatch {
    /// Raises SIGCHLD whenever the timer fires, to wake the supervisor.
    pub(super) fn start(timer: OwnedFd) -> io::Result<DeadlineWatch> {
        let watch = DeadlineWatch::default();
        let expirations = watch.expirations.clone();
        let count = move || {
            loop {
                let mut count = [0; size_of::<u64>()];
                retry_on_intr(|| rustix::io::read(&timer, &mut count))
                    .expect("a timer is readable");
                expirations.fetch_add(u64::from_ne_bytes(count), Ordering::Relaxed);
                signal_hook::low_level::raise(SIGCHLD).expect("SIGCHLD is a valid signal");
            }
        };
        std::thread::Builder::new()
            .name("deadline".into())
            .spawn(count)?;
        Ok(watch)
    }

    pub(super) fn due(&self) -> Due {
        match self.expirations.load(Ordering::Relaxed) {
            0 => Due::Nothing,
            1 => Due::Terminate,
            _ => Due::Kill,
        }
    }
}
