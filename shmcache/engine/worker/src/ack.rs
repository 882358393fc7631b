//! The acknowledgements that a write asks for. The worker's Python decodes them from a request's options.

pub const NAMES: [&str; 3] = ["quorum", "all", "standby"];

#[derive(Clone, Copy, Default)]
pub struct Ack {
    /// A number of replicas. A negative level is a name such as "quorum": `!level` is its index in `NAMES`.
    pub level: i8,
    /// None: the instance's timeout.
    pub timeout_ms: Option<u32>,
}

/// Delays the writes whose acknowledgements cannot come until a planned restart is over. The default delays none.
#[derive(Clone, Copy, Default)]
pub struct Pause {
    /// The replicas that can acknowledge now, and after the restart.
    pub available: u8,
    pub expected: u8,
    /// As for `Ack::needed`.
    pub replicas: u32,
    pub has_standby: bool,
}

impl Pause {
    #[inline]
    pub fn delays(self, ack: Ack) -> bool {
        let needed = || ack.needed(self.replicas, self.has_standby);
        self.expected != 0 && (u32::from(self.available) + 1..=self.expected.into()).contains(&needed())
    }
}

/// Why a delayed write was refused.
pub const PAUSED: &str = "the write needs acknowledgements, which a planned restart has interrupted; not executed";

impl Ack {
    pub const STANDBY: i8 = !2;

    /// Of the control call `["wait", {"replicas": n, "timeout_ms": ms}]` as clients encode it. The worker's Python decodes other forms.
    pub fn of_wait_call(call: &[u8]) -> Option<Ack> {
        let (&replicas, rest) = call.strip_prefix(b"\x92\xa4wait\x82\xa8replicas")?.split_first()?;
        let mut rest = rest.strip_prefix(b"\xaatimeout_ms")?;
        let timeout_ms = Some(rmp::decode::read_int(&mut rest).ok()?);
        (u64::from(replicas) <= shm::acks::ROWS && rest.is_empty()).then_some(Ack {
            level: replicas as i8,
            timeout_ms,
        })
    }

    /// How many acknowledgements it needs while `replicas` count. A quorum is a majority of all copies, including the primary.
    pub fn needed(self, replicas: u32, has_standby: bool) -> u32 {
        match !self.level {
            ..0 => self.level as u32,
            0 => replicas.div_ceil(2),
            1 => replicas,
            _ => has_standby.into(),
        }
    }
}
